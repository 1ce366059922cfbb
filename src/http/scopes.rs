//! Scopes: which nodes are rolled on their own, and by whose yes.

use super::call::{Call, node_name};
use super::error::Problem;
use super::parameters::READ;
use super::route::routes;
use crate::api::Done;
use crate::api::scopes::{KeepScope, Scope, Scopes};
use crate::machine::commands::{self, DropScope};
use crate::scopes;

routes! {
    GET "/scopes" Viewer "Groups of nodes, what runs there and who approves it" list, query(READ);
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
