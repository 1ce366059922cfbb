//! Checks on holds, with which an operator blocks all updates for a time.
//!
//! While a hold is active, only rollbacks get grants. A hold ends when it expires or is released.

use aegis_updates_core::state_machine::held;

use super::orders::Orders;
use crate::simulation::oracle::Step;

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let Some((grant, _)) = step.forward_grant() else {
        return Ok(());
    };
    standing(orders, step.after.head.clock.wall_ms).map_or(Ok(()), |by| {
        Err(format!("{} was granted during a hold by {by}", grant.node))
    })
}

/// Checks that the state has an active hold exactly when the accepted commands require one.
/// `history` must include this entry.
pub fn last_as_told(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let wall_ms = step.after.head.clock.wall_ms;
    match (standing(orders, wall_ms), held::holds(step.after).next()) {
        (Some(by), None) => Err(format!("the hold of {by} has ended too soon")),
        (None, Some((by, _))) => Err(format!("the hold of {by} does not end")),
        _ => Ok(()),
    }
}

/// Returns the owner of a hold that is active at `wall_ms`, if there is one.
pub fn standing(orders: &Orders, wall_ms: u64) -> Option<&String> {
    let mut holds = orders.holds.iter();
    holds.find_map(|(by, until_ms)| (wall_ms < *until_ms).then_some(by))
}
