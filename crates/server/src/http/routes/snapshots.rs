//! Routes that propose, list and abort state snapshots. The members take the snapshot themselves,
//! by signing a digest of the operator-managed cluster state.

use std::collections::BTreeSet;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::snapshots::{ProposeSnapshot, Snapshot, Snapshots, StateSnapshotResponse};
use aegis_updates_cluster::state_machine::commands::AbortSnapshot;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_cluster::state_machine::{commands, snapshots};
use aegis_updates_model::base::ids::SnapshotId;

use crate::control::service::WriteError;
use crate::http::call::{Call, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::READ;
use crate::http::route::{Created, routes};

routes! {
    GET "/snapshots" Viewer "List state snapshots and report whether one is in progress" list, query(READ);
    POST "/snapshots" Operator "Take a state snapshot" propose;
    GET "/snapshots/status" Viewer "List the state snapshots that are waiting or in progress" status;
    GET "/snapshots/{snapshot}" Viewer "Get a state snapshot" show;
    DELETE "/snapshots/{snapshot}" Operator "Abort a state snapshot" abort;
}

async fn list(call: Call) -> Result<Snapshots, Problem> {
    let state_read = call.read().await?;
    let state = &state_read.state;
    let rows = state.snapshots.values().rev();
    Ok(Snapshots {
        snapshots: rows.map(|row| Snapshot::from_state(row, state)).collect(),
        last_epoch: state.head.snapshot_epoch,
        pending: state.snapshots.open().count(),
        approvals_needed: snapshots::approvals_needed(state),
        // Whether a snapshot in progress is blocking writes to the operator-managed state.
        fenced: snapshots::blocking_snapshot(state).is_some(),
        // The current digest of that state.
        records: call.api.digest_cache.digest_of(state),
        stale_ms: state_read.stale_ms,
    })
}

async fn status(call: Call) -> Result<Snapshots, Problem> {
    let mut listing = list(call).await?;
    listing
        .snapshots
        .retain(|snapshot| snapshot.status.is_open());
    Ok(listing)
}

async fn propose(
    call: Call,
    body: ProposeSnapshot,
) -> Result<Created<201, StateSnapshotResponse>, Problem> {
    let command = commands::ProposeSnapshot {
        epoch: body.epoch,
        expected: body.digest,
        limits: body.limits,
        // The leader fills this in.
        unreachable: BTreeSet::new(),
        // The nodes that must also back up their database: all or none.
        databases: if body.databases {
            call.read().await?.state.nodes.keys().cloned().collect()
        } else {
            BTreeSet::new()
        },
    };
    let reply = call.submit(command).await?;
    let (state_read, _) = call.read_back().await?;
    let stored = match reply {
        Reply::Snapshot { id } => state_read.state.snapshots.get(&id),
        _ => None,
    };
    // This member may not have applied the proposal yet.
    let stored = stored.ok_or(WriteError::OutcomeUnknown)?;
    Ok(Created {
        is_new: true,
        body: StateSnapshotResponse {
            snapshot: Snapshot::from_state(stored, &state_read.state),
        },
    })
}

async fn show(call: Call) -> Result<StateSnapshotResponse, Problem> {
    let snapshot = id(&call)?;
    let state = call.read().await?.state;
    let stored = state.snapshots.get(&snapshot);
    let stored = stored.ok_or(Refusal::UnknownSnapshot { snapshot })?;
    let snapshot = Snapshot::from_state(stored, &state);
    Ok(StateSnapshotResponse { snapshot })
}

async fn abort(call: Call) -> Result<WriteOutcome, Problem> {
    let snapshot = id(&call)?;
    Ok(call.submit(AbortSnapshot { snapshot }).await?.into())
}

fn id(call: &Call) -> Result<SnapshotId, Problem> {
    let text = call.param("snapshot");
    text.parse().map_err(|_| {
        let message = format!("`{}` is not a valid snapshot ID", truncate_input(text));
        Kind::MalformedParameter
            .problem(message)
            .help("use an ID such as s-3; run `aegis-updates snapshot list` to see the snapshots")
    })
}
