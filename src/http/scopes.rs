//! Scopes: which nodes are rolled on their own, and by whose yes.

use super::call::{Call, node_name};
use super::error::Problem;
use super::parameters::READ;
use super::route::routes;
use crate::api::Done;
use crate::api::scopes::{KeepScope, Scope, Scopes, ShownScope};
use crate::machine::commands::{self, DropScope};
use crate::machine::refusal::Refusal;
use crate::scopes;

routes! {
    GET "/scopes" Viewer "Groups of nodes, what runs there and who approves it" list, query(READ);
    GET "/scopes/{scope}" Viewer "One of them" show;
    PUT "/scopes/{scope}" Admin "Say which nodes belong together, and who approves there" keep;
    DELETE "/scopes/{scope}" Admin "Let its nodes be like all others" remove;
}

async fn list(call: Call) -> Result<Scopes, Problem> {
    let reading = call.read().await?;
    let state = &reading.state;
    let scopes = state.scopes.values();
    Ok(Scopes {
        scopes: scopes.map(|scope| Scope::of(scope, state)).collect(),
        stale_ms: reading.stale_ms,
    })
}

async fn show(call: Call) -> Result<ShownScope, Problem> {
    let scope = node_name(call.param("scope"))?;
    let reading = call.read().await?;
    let found = reading.state.scopes.get(&scope);
    let found = found.ok_or(Refusal::UnknownScope { scope })?;
    Ok(ShownScope {
        scope: Scope::of(found, &reading.state),
        stale_ms: reading.stale_ms,
    })
}

async fn keep(call: Call, body: KeepScope) -> Result<Done, Problem> {
    let KeepScope {
        nodes,
        approvers,
        rollback,
    } = body;
    let scope = scopes::Scope {
        name: node_name(call.param("scope"))?,
        nodes,
        approvers,
        rollback,
    };
    Ok(call.submit(commands::KeepScope { scope }).await?.into())
}

async fn remove(call: Call) -> Result<Done, Problem> {
    let name = node_name(call.param("scope"))?;
    Ok(call.submit(DropScope { name }).await?.into())
}
