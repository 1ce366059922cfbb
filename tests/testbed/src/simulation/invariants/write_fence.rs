//! Checks invariant I19 in the simulation: no fenced write takes effect during a state snapshot,
//! and the write fence is lifted in time even if members are unreachable.
//!
//! A state snapshot is a digest of the operator-managed state that the members compute and sign.
//! Meanwhile, the write fence blocks changes to that state (commands of `Class::ManagedState`). The
//! fence's deadline is in run time (`run_ms`), the replicated clock that barely advances without a
//! quorum.

use aegis_updates_cluster::snapshots::Status;
use aegis_updates_cluster::state_machine::commands::{Apply as _, Class};
use aegis_updates_cluster::state_machine::snapshots::blocking_snapshot;
use aegis_updates_model::base::limits::RUN_STEP_MAX;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// How long a fence may outlive its deadline. Rejected entries advance the clock without lifting
/// the fence.
const LATE_MAX_MS: u64 = 3 * RUN_STEP_MAX.0;

/// Checks that an aborted state snapshot stays aborted, so it has no fence and never completes.
/// `history` must include this entry.
pub fn check_stays_aborted(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let mut aborted = history
        .aborted_snapshots
        .iter()
        .filter_map(|id| step.after.snapshots.get(id));
    let still_active = aborted.find(|snapshot| !matches!(snapshot.status, Status::Aborted { .. }));
    still_active.map_or(Ok(()), |snapshot| {
        Err(format!(
            "{} was aborted, but is not marked as aborted",
            snapshot.id
        ))
    })
}

/// Checks that the entry is not a fenced write, and that the fence has not outlived its deadline.
pub fn check(step: &Step<'_>) -> Result<(), String> {
    let Some(snapshot) = blocking_snapshot(step.after) else {
        return Ok(());
    };
    let Status::Fenced {
        index,
        until_run_ms,
    } = snapshot.status
    else {
        return Ok(());
    };
    let was_already_raised = index < step.after.head.applied;
    if was_already_raised && step.result.is_ok() && step.command.class() == Class::ManagedState {
        return Err(format!(
            "{} was accepted behind the fence of {}",
            step.command.name(),
            snapshot.id
        ));
    }
    if step.after.run_ms() <= until_run_ms + LATE_MAX_MS {
        Ok(())
    } else {
        Err(format!(
            "the fence of {} was not lifted in time",
            snapshot.id
        ))
    }
}
