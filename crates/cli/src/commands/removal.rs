//! `cluster remove` and `cluster replace`.

use aegis_updates_api::cluster::ReplaceMemberRequest;
use aegis_updates_model::base::version::Cluster;
use clap::ValueEnum as _;

use crate::confirm;
use crate::exit::Failure;
use crate::output::term::note;
use crate::session::Session;

pub(super) async fn remove(session: &Session, node: &str) -> Result<(), Failure> {
    warn_if_rejoin_loses_state(session, node).await;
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
    let edits = manual_edits(session, old, new).await?;
    if !edits.is_empty() {
        note!(
            "warning: below cluster version 6, {new} does not inherit the scopes, approvers and labels of {old}"
        );
    }
    for edit in edits {
        note!("afterwards, run `{edit}`");
    }
    session.client.replace_member(&body).await?;
    note!("replaced {old} with {new}");
    print_removal_hints(old);
    Ok(())
}

/// Returns the commands that do what the cluster does itself from version 6.
async fn manual_edits(session: &Session, old: &str, new: &str) -> Result<Vec<String>, Failure> {
    let (client, mut edits) = (&session.client, Vec::new());
    if client.cluster().await?.version >= Cluster::SIXTH {
        return Ok(edits);
    }
    for scope in client.scopes().await?.scopes {
        let mut nodes = Vec::from_iter(scope.nodes.iter().map(|it| it.as_str()));
        if !nodes.contains(&old) || nodes.contains(&new) {
            continue;
        }
        nodes.retain(|it| *it != old);
        nodes.push(new);
        let mut edit = format!(
            "aegis-updates scope set {} --nodes {}",
            scope.name,
            nodes.join(",")
        );
        if !scope.approvers.is_empty() {
            edit += &format!(" --approvers {}", Vec::from_iter(scope.approvers).join(","));
        }
        if let Some(policy) = scope.rollback.and_then(|it| it.to_possible_value()) {
            edit += &format!(" --rollback {}", policy.get_name());
        }
        edits.push(edit);
    }
    let nodes = client.nodes().await?.nodes;
    let [mut labels, own] = [old, new].map(|name| {
        Vec::from_iter(
            nodes
                .iter()
                .filter(|it| it.node.as_str() == name)
                .flat_map(|it| &it.labels),
        )
    });
    labels.retain(|it| it.key.as_str() != "zone" && own.iter().all(|own| own.key != it.key));
    if !labels.is_empty() {
        let labels = Vec::from_iter(labels.iter().map(ToString::to_string));
        edits.push(format!(
            "aegis-updates node label {new} {}",
            labels.join(" ")
        ));
    }
    Ok(edits)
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

async fn warn_if_rejoin_loses_state(session: &Session, node: &str) {
    let cluster = session.client.cluster().await;
    // A member that has just joined has no state, and so reports version 1.
    if cluster.is_ok_and(|it| it.incarnation.is_some() && it.version < Cluster::FOURTH) {
        note!(
            "warning: below cluster version 4, {node} does not get its labels and unacknowledged \
             losses back if it joins again. If an active plan has updated it, a rollback will not \
             include it, unless you first run `aegis-updates plan cancel`"
        );
    }
}
