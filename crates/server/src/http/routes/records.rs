//! Routes that back up the operator-managed cluster state ("records") and restore it into a new
//! cluster.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::records::{Records, Restore, Row};
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_cluster::snapshots::{StateSnapshot, Status};
use aegis_updates_cluster::state_machine::commands::{RestoreState, UpdateMetadata};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::{managed_state, persistence};
use aegis_updates_model::base::version::Cluster;

use crate::control::service::MetadataSource;
use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::parameters::READ;
use crate::http::route::routes;

routes! {
    GET "/records" Admin "Export the cluster state for a backup" get, query(READ);
    POST "/records" Admin "Restore a cluster-state backup (only into a new cluster)" restore;
}

async fn get(call: Call) -> Result<Records, Problem> {
    let current_state = call.read().await?.state;
    // Export the state as of the newest state snapshot if this member still has it, and otherwise
    // the current state.
    let snapshot_state = call.api.core.captured_state();
    let newest_snapshot_state =
        snapshot_state.filter(|(id, _)| current_state.snapshots.keys().next_back() == Some(id));
    let state = newest_snapshot_state.map_or_else(|| current_state.clone(), |(_, state)| state);
    let internal_error = |detail| Refusal::Internal { detail };
    let rows = managed_state::rows(&state).map_err(|error| internal_error(error.to_string()))?;
    let digest = persistence::digest_of(rows.clone());
    // Name the snapshot in the backup only if its committed digest matches the exported rows.
    let has_digest = |snapshot: &&StateSnapshot| matches!(snapshot.status, Status::Committed { digest: committed, .. } if committed == digest);
    let newest = current_state.snapshots.values().next_back();
    let row = |(key, value): (Vec<u8>, Vec<u8>)| Row {
        key: String::from_utf8_lossy(&key).into_owned(),
        value: value.into(),
    };
    let cluster = state.head.cluster.as_ref();
    Ok(Records {
        cluster: cluster.map_or_else(String::new, |cluster| cluster.id.clone()),
        at: rfc3339(state.head.clock.wall_ms),
        snapshot: newest.filter(has_digest).map(|snapshot| snapshot.id),
        epoch: current_state.head.snapshot_epoch,
        rows: rows.into_iter().map(row).collect(),
    })
}

async fn restore(call: Call, body: Restore) -> Result<WriteOutcome, Problem> {
    check_version(&body)?;
    let rows = body.rows.into_iter().map(|row| (row.key, row.value));
    let command = RestoreState {
        cluster: body.cluster,
        epoch: body.epoch,
        rows: rows.collect(),
    };
    let reply = call.submit(command).await?;
    // The restore is committed. If the repository is unreachable, the leader's poll catches up.
    call.before_deadline(refresh_metadata(&call)).await;
    Ok(reply.into())
}

/// Stores the repository's current metadata, so that a release that was revoked after the backup is
/// not rolled automatically. Only the restored settings allow the repository's URL.
async fn refresh_metadata(call: &Call) -> Option<()> {
    let state = call.read().await.ok()?.state;
    let repository = state.repositories.get(&())?.clone();
    let verified = call
        .api
        .core
        .read_repository(repository, MetadataSource::Origin);
    let metadata = verified.await.ok()?.metadata;
    let stored = call.submit_unkeyed(UpdateMetadata { metadata }).await;
    stored.ok().map(drop)
}

/// Rejects a backup from a newer cluster version, whose rows may have fields that this build drops.
fn check_version(backup: &Restore) -> Result<(), Refusal> {
    let rows = backup.rows.iter();
    let rows = rows.map(|row| (row.key.as_str(), row.value.as_bytes()));
    let current = Cluster::CURRENT;
    match managed_state::cluster_version(rows) {
        Some(asked) if asked > current => Err(Refusal::ClusterVersion { asked, current }),
        _ => Ok(()),
    }
}
