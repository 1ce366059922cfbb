//! Routes that read and advance the cluster's two epoch counters, and replace an administrator.
//!
//! The identity epoch advances when a member, an administrator or the trusted release root changes.
//! The snapshot epoch advances with each state snapshot, a signed digest of the cluster state.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::epochs::{Advance, Epochs, ReplaceAdmin};
use aegis_updates_cluster::state_machine::commands;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::{Permission, Token};

use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::parameters::READ;
use crate::http::route::routes;

routes! {
    GET "/epochs" Viewer "Get the current identity and snapshot epochs" list, query(READ);
    POST "/epochs/identity" Admin "Advance the identity epoch" advance;
    POST "/admins/replacements" Viewer "Replace an administrator, authorized by the approvers' signatures" replace;
}

async fn list(call: Call) -> Result<Epochs, Problem> {
    let state_read = call.read().await?;
    let head = &state_read.state.head;
    let cluster = head.cluster.as_ref();
    Ok(Epochs {
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        identity: head.identity_epoch,
        snapshot: head.snapshot_epoch,
        administrators: administrators(&state_read.state),
        replaced: head.admins_replaced,
        replacements: head.replacements.clone(),
        stale_ms: state_read.stale_ms,
    })
}

/// Returns the IDs of the valid administrator tokens.
fn administrators(state: &State) -> Vec<String> {
    let now = state.head.clock.wall_ms;
    let is_admin = |token: &&Token| {
        token.permission == Permission::Role(Role::Admin) && token.is_valid_at(now)
    };
    let tokens = state.tokens.values().filter(is_admin);
    tokens.map(|token| token.id.clone()).collect()
}

/// Advances the identity epoch. `from` is the epoch to end, which makes a retry harmless.
async fn advance(call: Call, body: Advance) -> Result<WriteOutcome, Problem> {
    let Advance { from } = body;
    Ok(call.submit(commands::AdvanceEpoch { from }).await?.into())
}

/// Replaces an administrator. The approvers' signatures authorize this, so any viewer may submit
/// it.
async fn replace(call: Call, body: ReplaceAdmin) -> Result<WriteOutcome, Problem> {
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
