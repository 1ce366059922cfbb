//! The `scope` commands that create, change or delete a scope.

use std::collections::BTreeSet;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::scopes::{EditScopeRequest, PutScopeRequest, ScopeResponse};
use aegis_updates_model::base::ids::{NodeName, ScopeName};

use crate::exit::Failure;
use crate::output::term::note;
use crate::session::Session;

pub(super) async fn set(
    session: &Session,
    name: &ScopeName,
    body: PutScopeRequest,
) -> Result<(), Failure> {
    session.client.put_scope(name, &body).await?;
    let ScopeResponse { scope, .. } = session.client.scope(name).await?;
    let nodes = Vec::from_iter(scope.nodes.iter().map(NodeName::as_str));
    note!("scope {name} has {}", nodes.join(", "));
    note!("to update only these nodes, run `aegis-updates roll VERSION --scope {name}`");
    if !scope.approvers.is_empty() {
        let names = Vec::from_iter(scope.approvers).join(" and ");
        note!("updates of these nodes require approval from {names}; other approvals do not count");
    }
    if let Some(rollback) = scope.rollback {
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
    let body = EditScopeRequest {
        add: BTreeSet::new(),
        remove: nodes,
    };
    edit(session, name, &body).await
}

pub(super) async fn remove(session: &Session, name: &ScopeName) -> Result<(), Failure> {
    session.client.remove_scope(name).await?;
    note!("removed scope {name}; its approvers and rollback policy no longer apply to its nodes");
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
