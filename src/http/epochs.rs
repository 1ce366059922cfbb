//! Routes for epochs and for replacing an administrator.
//!
//! The identity epoch ends when a member, an administrator or the trusted root changes. The
//! snapshot epoch ends with each state snapshot.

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
    GET "/epochs" Viewer "Get the current identity and snapshot epochs" list, query(READ);
    POST "/epochs/identity" Admin "Advance the identity epoch" advance;
    POST "/admins/replacements" Viewer "Replace an administrator, authorized by the approvers' signatures" replace;
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Epochs {
    pub cluster: String,
    /// The current identity epoch. An operation that is tied to an epoch becomes invalid if the
    /// epoch ends first.
    pub identity: u64,
    /// The snapshot epoch that the newest state snapshot closed.
    pub snapshot: u64,
    /// The token IDs of the administrators.
    pub administrators: Vec<String>,
    /// The number of administrator replacements that the approvers have authorized.
    pub replaced: u64,
    /// The authorized replacements that are waiting for their identity epoch.
    #[serde(default)]
    pub replacements: Vec<Replacement>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    /// The identity epoch to end.
    #[serde(deserialize_with = "crate::api::snapshots::epoch")]
    pub from: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceAdmin {
    /// The token ID of the administrator to replace. `new` is the token ID of the replacement.
    pub old: String,
    pub new: String,
    /// Signatures from a majority of the approvers, created with `aegis-updates admin sign OLD
    /// --with NEW --key FILE`.
    pub signatures: Vec<Base64>,
    /// The identity epoch in which the replacement takes effect, as signed by the approvers.
    /// Defaults to immediately.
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

/// Replaces an administrator. The approvers' signatures authorize this, so any viewer may submit
/// it.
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
