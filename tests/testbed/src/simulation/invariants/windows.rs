//! A node is taken only within its plan's hours, and only if it can be back when they end. A plan that fits into them
//! does not begin when too little of them is left.

use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::progress::Status;

use super::orders::Orders;
use crate::simulation::oracle::Step;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// What is reckoned for a database's stop and start.
const RESTART_MS: u64 = 5_000;

pub fn judge(step: &Step<'_>, orders: &Orders) -> Result<(), String> {
    let Some((grant, plan)) = step.forward_grant() else {
        return Ok(());
    };
    let window = plan.strategy.window.as_ref();
    let Some(window) = window.filter(|_| !orders.overridden.contains(&(plan.id, Gate::Window)))
    else {
        return Ok(());
    };
    let (begins_ms, ends_ms) = hours(&window.to_string());
    let now_ms = step.after.head.clock.wall_ms % DAY_MS;
    if !(begins_ms..ends_ms).contains(&now_ms) {
        return Err(format!("{} is taken outside of {window}", grant.node));
    }
    let waits = &plan.strategy.deadlines;
    let one_ms = RESTART_MS + waits.drain_grace.0 + waits.ready_settle.0 + waits.soak.0;
    let staged = plan.nodes.values();
    let staged = staged.filter(|node| node.status == Status::Staged).count() as u64;
    let all_ms = one_ms * staged.div_ceil(plan.strategy.max_unavailable.into());
    let is_first = !orders.begun.contains(&plan.id);
    let needed_ms = match is_first && all_ms <= ends_ms - begins_ms {
        true => all_ms,
        false => one_ms,
    };
    match ends_ms - now_ms {
        left_ms if left_ms >= needed_ms => Ok(()),
        left_ms => Err(format!(
            "{} is taken with {left_ms} ms left of {window}, and {needed_ms} are needed",
            grant.node
        )),
    }
}

/// Of the windows that seeds have: `daily 20:26-20:28`, never through midnight.
fn hours(window: &str) -> (u64, u64) {
    let numbers = window.split([' ', ':', '-']).skip(1);
    let numbers: Vec<u64> = numbers.map(|number| number.parse().unwrap()).collect();
    let at = |first: usize| (numbers[first] * 60 + numbers[first + 1]) * MINUTE_MS;
    (at(0), at(2))
}
