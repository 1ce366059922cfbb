//! I19: while a snapshot's fence is up nothing that it is taken of is changed, and it comes down in time whoever is silent.

use aegis_updates_core::base::limits::RUN_STEP_MAX;
use aegis_updates_core::snapshots::Status;
use aegis_updates_core::state_machine::commands::{Apply as _, Class};
use aegis_updates_core::state_machine::snapshots::fence;

use super::orders::Orders;
use crate::simulation::oracle::Step;

/// Entries that are refused move the clock, and nothing else.
const LATE_MAX_MS: u64 = 3 * RUN_STEP_MAX.0;

/// With the orders of this entry too: a snapshot that somebody gave up has no fence, and is never taken.
pub fn stays_aborted(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let mut aborted = orders
        .aborted
        .iter()
        .filter_map(|id| step.after.snapshots.get(id));
    let goes_on = aborted.find(|known| !matches!(known.status, Status::Aborted { .. }));
    goes_on.map_or(Ok(()), |known| {
        Err(format!("{} was given up, and goes on", known.id))
    })
}

pub fn judge(step: &Step<'_>) -> Result<(), String> {
    let Some(snapshot) = fence(step.after) else {
        return Ok(());
    };
    let Status::Fenced {
        index,
        until_run_ms,
    } = snapshot.status
    else {
        return Ok(());
    };
    let was_up = index < step.after.head.applied;
    if was_up && step.result.is_ok() && step.command.class() == Class::Record {
        return Err(format!(
            "{} was accepted behind the fence of {}",
            step.command.name(),
            snapshot.id
        ));
    }
    match step.after.run_ms() <= until_run_ms + LATE_MAX_MS {
        true => Ok(()),
        false => Err(format!("the fence of {} stays up", snapshot.id)),
    }
}
