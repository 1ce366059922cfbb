//! Epochs: one of who is who, which ends when a member, an administrator or the trusted root changes, and one that ends
//! with each snapshot. Who replaces an administrator.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::call::Call;
use super::error::Problem;
use super::parameters::READ;
use super::route::routes;
use crate::access::principal::Role;
use crate::access::replacement::Replacement;
use crate::access::token::{Permission, Token};
use crate::api::Done;
use crate::base::base64::Base64;
use crate::machine::commands;
use crate::machine::state::State;

routes! {
    GET "/epochs" Viewer "The current epochs" list, query(READ);
    POST "/epochs/identity" Admin "End the epoch of who is who" advance;
    POST "/admins/replacements" Viewer "Put an administrator in another's place, as the approvers signed it" replace;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Epochs {
    pub cluster: String,
    /// Of who is who. What is begun in one and has not ended with it, does not count.
    pub identity: u64,
    /// That ended with the newest snapshot.
    pub snapshot: u64,
    /// The ids of their tokens.
    pub administrators: Vec<String>,
    /// How many were replaced by the word of the approvers.
    pub replaced: u64,
    /// Of those, the ones that wait for their epoch.
    #[serde(default)]
    pub replacements: Vec<Replacement>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// The one that is to end.
    #[serde(deserialize_with = "crate::api::snapshots::epoch")]
    pub from: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceAdmin {
    /// Ids of their tokens.
    pub old: String,
    pub new: String,
    /// Of most approvers. `aegis-updates admin sign` makes them.
    pub signatures: Vec<Base64>,
    /// The identity epoch from which on it holds, as they signed it; absent: at once.
    #[serde(default, deserialize_with = "crate::api::snapshots::maybe_epoch")]
    pub at_epoch: Option<u64>,
}

async fn list(call: Call) -> Result<Epochs, Problem> {
    let reading = call.read().await?;
    let head = &reading.state.head;
    let cluster = head.cluster.as_ref();
    Ok(Epochs {
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        identity: head.identity_epoch,
        snapshot: head.snapshot_epoch,
        administrators: administrators(&reading.state),
        replaced: head.admins_replaced,
        replacements: head.replacements.clone(),
        stale_ms: reading.stale_ms,
    })
}

fn administrators(state: &State) -> Vec<String> {
    let now = state.head.clock.wall_ms;
    let is_admin =
        |token: &&Token| token.grants == Permission::Role(Role::Admin) && token.is_valid_at(now);
    let tokens = state.tokens.values().filter(is_admin);
    tokens.map(|token| token.id.clone()).collect()
}

async fn advance(call: Call, body: Advance) -> Result<Done, Problem> {
    let Advance { from } = body;
    Ok(call.submit(commands::AdvanceEpoch { from }).await?.into())
}

/// Its signatures are what gives the right to it, not who brings them.
async fn replace(call: Call, body: ReplaceAdmin) -> Result<Done, Problem> {
    let ReplaceAdmin {
        old,
        new,
        signatures,
        at_epoch,
    } = body;
    let command = commands::ReplaceAdmin {
        old,
        new,
        signatures,
        at_epoch,
    };
    Ok(call.submit(command).await?.into())
}
