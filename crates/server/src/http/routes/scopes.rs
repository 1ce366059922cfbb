//! Routes for scopes. A scope is a named group of nodes that is updated separately and can have its
//! own approvers.
//!
//! Scope names have the same syntax as node names, so `node_name` parses them.

use std::collections::BTreeSet;
use std::pin::pin;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::member::StateRead;
use aegis_updates_api::scopes::{
    EditScopeRequest, Partitions, PutScopeRequest, Scope, ScopeResponse, Scopes, SelectNodes,
};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{DropScope, EditScope};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::{commands, rollback_preference};
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::scopes;
use futures_util::TryStreamExt as _;

use super::export::pages;
use crate::http::call::{Call, node_name};
use crate::http::error::Problem;
use crate::http::parameters::READ;
use crate::http::route::routes;

routes! {
    GET "/scopes" Viewer "List scopes with their nodes, versions and approvers" list, query(READ);
    GET "/scopes/{scope}" Viewer "Get a scope" show;
    PUT "/scopes/{scope}" Admin "Create or change a scope" put;
    POST "/scopes/{scope}/nodes" Admin "Add nodes to a scope or remove them" edit;
    DELETE "/scopes/{scope}" Admin "Remove a scope" remove;
    GET "/scopes/{scope}/partitions" Viewer "List the hosts that were unreachable during the scope's latest update" partitions;
    POST "/cluster/scope-status" Viewer "Get the status of any group of nodes, as if it were a scope" selection_status;
}

async fn list(call: Call) -> Result<Scopes, Problem> {
    let state_read = call.read().await?;
    let state = &state_read.state;
    let scopes = state.scopes.values();
    Ok(Scopes {
        scopes: scopes
            .map(|scope| Scope::from_state(scope, state))
            .collect(),
        stale_ms: state_read.stale_ms,
    })
}

/// Returns the scope named in the path, and the cluster state that it was read from.
async fn read_scope(call: &Call) -> Result<(Scope, StateRead), Problem> {
    let scope = node_name(call.param("scope"))?;
    let state_read = call.read().await?;
    let stored_scope = state_read.state.scopes.get(&scope);
    let stored_scope = stored_scope.ok_or(Refusal::UnknownScope { scope })?;
    Ok((
        Scope::from_state(stored_scope, &state_read.state),
        state_read,
    ))
}

async fn show(call: Call) -> Result<ScopeResponse, Problem> {
    let (scope, StateRead { stale_ms, .. }) = read_scope(&call).await?;
    Ok(ScopeResponse { scope, stale_ms })
}

async fn selection_status(call: Call, body: SelectNodes) -> Result<ScopeResponse, Problem> {
    let StateRead {
        state, stale_ms, ..
    } = call.read().await?;
    let mut nodes = BTreeSet::new();
    if let Some(scope) = body.scope {
        let stored_scope = state.scopes.get(&scope);
        let stored_scope = stored_scope.ok_or(Refusal::UnknownScope { scope })?;
        nodes.clone_from(&stored_scope.nodes);
    } else if body.nodes.is_none() {
        nodes.extend(state.nodes.keys().cloned());
    }
    for name in body.nodes.iter().flatten() {
        nodes.insert(state.node(&node_name(name)?)?.name.clone());
    }
    let selection = scopes::Scope {
        name: node_name("selection")?,
        approvers: BTreeSet::new(),
        rollback: rollback_preference::for_nodes(&state, |name| nodes.contains(name)),
        nodes,
    };
    let scope = Scope::from_state(&selection, &state);
    Ok(ScopeResponse { scope, stale_ms })
}

/// Lists the journal records in which a host became unreachable (`CutOff`) or reachable again
/// (`HeardAgain`) during the scope's latest update, and those of quorum losses, newest first.
async fn partitions(call: Call) -> Result<Partitions, Problem> {
    // `begun` is the scope's most recently executed update.
    let (Scope { begun: plan, .. }, StateRead { state, .. }) = read_scope(&call).await?;
    let mut records = Vec::new();
    let mut quorum_losses = Vec::new();
    if let Some(id) = plan {
        let update = state.plan(id)?;
        let last = state.head.journal.last_index;
        let mut pages = pin!(pages(&call, update.created_index, last));
        while let Some(page) = pages.try_next().await? {
            for record in &page {
                let is_about_update = record.fact.about().0 == plan;
                match record.fact {
                    Fact::CutOff { .. } | Fact::HeardAgain { .. } if is_about_update => {
                        records.push((&**record).into());
                    }
                    Fact::QuorumLost { .. } if is_about_update => {
                        quorum_losses.push((&**record).into());
                    }
                    // A plan records no loss while it rolls back, and only one while it is paused.
                    Fact::TermOpened {
                        idle_ms: Some(idle_ms),
                        ..
                    } if idle_ms > ISOLATED_AFTER.0 && was_active(update, record.wall_ms) => {
                        quorum_losses.push((&**record).into());
                    }
                    _ => {}
                }
            }
        }
    }
    records.reverse();
    quorum_losses.reverse();
    Ok(Partitions {
        plan,
        records,
        quorum_losses,
    })
}

fn was_active(plan: &Plan, wall_ms: u64) -> bool {
    plan.executed_wall_ms.is_some_and(|start| start <= wall_ms)
        && plan.ended_wall_ms.is_none_or(|end| wall_ms <= end)
}

async fn put(call: Call, body: PutScopeRequest) -> Result<WriteOutcome, Problem> {
    let PutScopeRequest {
        nodes,
        approvers,
        rollback,
    } = body;
    let command = commands::PutScope {
        keeps_approvers: approvers.is_none(),
        keeps_rollback: rollback.is_none(),
        scope: scopes::Scope {
            name: node_name(call.param("scope"))?,
            nodes,
            approvers: approvers.unwrap_or_default(),
            rollback: rollback.flatten(),
        },
    };
    Ok(call.submit(command).await?.into())
}

async fn edit(call: Call, body: EditScopeRequest) -> Result<WriteOutcome, Problem> {
    let EditScopeRequest { add, remove } = body;
    let name = node_name(call.param("scope"))?;
    let state = call.read().await?.state;
    let stored = state.scopes.get(&name);
    if stored.is_some_and(|scope| (&scope.nodes | &add).is_subset(&remove)) {
        let remedy = format!(
            "a scope must keep a node; to delete it, run `aegis-updates scope remove {name}`"
        );
        return Err(Problem::from(Refusal::EmptyNodes).help(remedy));
    }
    Ok(call.submit(EditScope { name, add, remove }).await?.into())
}

async fn remove(call: Call) -> Result<WriteOutcome, Problem> {
    let name = node_name(call.param("scope"))?;
    Ok(call.submit(DropScope { name }).await?.into())
}
