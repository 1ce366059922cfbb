//! Simulation checks on holds. A hold is an operator's temporary block on all updates.
//!
//! While a hold is active, only rollbacks get grants. A hold ends when it expires or is released.

use aegis_updates_cluster::state_machine::hold_gates;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

/// Checks that the entry does not grant an update while a hold is active.
pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let Some((grant, _)) = step.forward_grant() else {
        return Ok(());
    };
    active_owner(history, step.after.head.clock.wall_ms).map_or(Ok(()), |owner| {
        Err(format!(
            "{} was granted during a hold by {owner}",
            grant.node
        ))
    })
}

/// Checks that the state has an active hold exactly when the accepted commands require one.
/// `history` must include this entry.
pub fn check_matches_history(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let wall_ms = step.after.head.clock.wall_ms;
    match (
        active_owner(history, wall_ms),
        hold_gates::active_holds(step.after).next(),
    ) {
        (Some(owner), None) => Err(format!("the hold of {owner} has ended too soon")),
        (None, Some((owner, _))) => Err(format!("the hold of {owner} does not end")),
        _ => Ok(()),
    }
}

/// Returns the owner of a hold that is active at `wall_ms`, if there is one.
pub fn active_owner(history: &CommandHistory, wall_ms: u64) -> Option<&String> {
    let mut holds = history.holds.iter();
    holds.find_map(|(owner, until_ms)| (wall_ms < *until_ms).then_some(owner))
}
