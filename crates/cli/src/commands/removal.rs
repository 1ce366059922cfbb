//! `cluster remove` and `cluster replace`.

use aegis_updates_api::cluster::ReplaceMemberRequest;

use crate::confirm;
use crate::exit::Failure;
use crate::output::term::note;
use crate::session::Session;

pub(super) async fn remove(session: &Session, node: &str) -> Result<(), Failure> {
    warn_if_last_in_scope(session, node).await;
    confirm::by_name(
        session,
        &format!("{node} will be removed from the cluster."),
    )
    .await?;
    session.client.remove_member(node).await?;
    print_removal_hints(node);
    Ok(())
}

pub(super) async fn replace(session: &Session, body: ReplaceMemberRequest) -> Result<(), Failure> {
    let ReplaceMemberRequest { old, new } = &body;
    let message = format!("{old} will be removed from the cluster and replaced with {new}.");
    confirm::by_name(session, &message).await?;
    session.client.replace_member(&body).await?;
    note!("replaced {old} with {new}");
    print_removal_hints(old);
    Ok(())
}

/// Prints the cleanup steps that follow the removal of a member.
fn print_removal_hints(node: &str) {
    note!(
        "removed {node} from the cluster; if its host still exists and will not join again, stop \
         the daemon on {node} and run `aegis-updates node leave` there (with `--config` if that \
         host has several daemons)"
    );
    note!(
        "if {node} was ever a voter, it has the CA's private key; if someone else could read its disk, \
         replace the CA with `aegis-updates cluster rotate-ca`"
    );
}

async fn warn_if_last_in_scope(session: &Session, node: &str) {
    let scopes = session.client.scopes().await;
    for scope in scopes.into_iter().flat_map(|it| it.scopes) {
        if scope.nodes.iter().map(|it| it.as_str()).eq([node]) && !scope.approvers.is_empty() {
            let name = scope.name;
            note!(
                "warning: {node} is the last node of scope {name}. A plan for the whole cluster will need that \
                 scope's approvers until you run `aegis-updates scope remove {name}`"
            );
        }
    }
}
