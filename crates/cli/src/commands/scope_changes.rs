//! The `scope` commands that create, change or delete a scope.

use std::collections::BTreeSet;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::scopes::{EditScopeRequest, PutScopeRequest, ScopeResponse};
use aegis_updates_cluster::restrictions::lifted_from_scope;
use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::scopes::Scope;

use crate::exit::Failure;
use crate::lifts;
use crate::output::term::note;
use crate::session::Session;

pub(super) async fn set(
    session: &Session,
    name: &ScopeName,
    body: PutScopeRequest,
) -> Result<(), Failure> {
    let scopes = lifts::fetch_scopes(session).await?;
    if let Some(current) = scopes.iter().find(|scope| scope.name == *name) {
        let replacement = Scope {
            name: name.clone(),
            nodes: &body.nodes | &current.removed_nodes,
            approvers: body.approvers.clone(),
            rollback: body.rollback,
        };
        let lifted = lifted_from_scope(&lifts::stored(current), Some(&replacement));
        let hint = "`scope set` replaces the whole scope; repeat the nodes, --approvers and \
                    --rollback that it should keep";
        lifts::confirm(session, &lifted, Some(hint))?;
    }
    session.client.put_scope(name, &body).await?;
    note!("to update only these nodes, run `aegis-updates roll VERSION --scope {name}`");
    if !body.approvers.is_empty() {
        let names = Vec::from_iter(body.approvers).join(" and ");
        note!("updates of these nodes require approval from {names}; other approvals do not count");
    }
    if let Some(rollback) = body.rollback {
        note!("{}", rollback.description());
    }
    Ok(())
}

pub(super) async fn add_nodes(
    session: &Session,
    name: &ScopeName,
    nodes: BTreeSet<NodeName>,
) -> Result<(), Failure> {
    let body = EditScopeRequest {
        add: nodes,
        remove: BTreeSet::new(),
    };
    edit(session, name, &body).await
}

pub(super) async fn remove_nodes(
    session: &Session,
    name: &ScopeName,
    nodes: BTreeSet<NodeName>,
) -> Result<(), Failure> {
    let ScopeResponse { scope, .. } = session.client.scope(name).await?;
    let current = lifts::stored(&scope);
    let edited = Scope {
        nodes: &current.nodes - &nodes,
        ..current.clone()
    };
    // The cluster refuses to empty a scope.
    if !edited.nodes.is_empty() {
        lifts::confirm(session, &lifted_from_scope(&current, Some(&edited)), None)?;
    }
    let body = EditScopeRequest {
        add: BTreeSet::new(),
        remove: nodes,
    };
    edit(session, name, &body).await
}

pub(super) async fn remove(session: &Session, name: &ScopeName) -> Result<(), Failure> {
    // If the scope is missing, the request may be a retry with an idempotency key.
    let scopes = lifts::fetch_scopes(session).await?;
    if let Some(current) = scopes.iter().find(|scope| scope.name == *name) {
        let lifted = lifted_from_scope(&lifts::stored(current), None);
        lifts::warn(&lifted);
    }
    session.client.remove_scope(name).await?;
    note!("removed scope {name}; its nodes are unchanged");
    Ok(())
}

async fn edit(session: &Session, name: &ScopeName, body: &EditScopeRequest) -> Result<(), Failure> {
    let WriteOutcome { changed } = session.client.edit_scope(name, body).await?;
    let ScopeResponse { scope, .. } = session.client.scope(name).await?;
    let nodes = Vec::from_iter(scope.nodes.iter().map(NodeName::as_str));
    let nodes = match nodes[..] {
        [] => "only nodes that have left the cluster".to_owned(),
        _ => nodes.join(", "),
    };
    if changed {
        note!("scope {name} now has {nodes}; its approvers and rollback policy are unchanged");
    } else {
        note!("no change: scope {name} has {nodes}");
    }
    Ok(())
}
