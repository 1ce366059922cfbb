//! While somebody's hold stands no node is taken, but to lead it back. A hold ends by its time, or by a word.

use aegis_updates_core::state_machine::held;

use super::orders::Orders;
use crate::simulation::oracle::Step;

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let Some((grant, _)) = step.forward_grant() else {
        return Ok(());
    };
    standing(orders, step.after.head.clock.wall_ms).map_or(Ok(()), |by| {
        Err(format!("{} is taken while {by} holds rolls", grant.node))
    })
}

/// With the orders of this entry too: the cluster is held as long as it was told, and no longer.
pub fn last_as_told(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let wall_ms = step.after.head.clock.wall_ms;
    match (standing(orders, wall_ms), held::holds(step.after).next()) {
        (Some(by), None) => Err(format!("the hold of {by} has ended too soon")),
        (None, Some((by, _))) => Err(format!("the hold of {by} does not end")),
        _ => Ok(()),
    }
}

/// Whose hold stands.
pub fn standing(orders: &Orders, wall_ms: u64) -> Option<&String> {
    let mut holds = orders.holds.iter();
    holds.find_map(|(by, until_ms)| (wall_ms < *until_ms).then_some(by))
}
