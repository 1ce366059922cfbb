//! Checks maintenance windows. A node gets a grant only inside its plan's window, and only if its
//! update can finish before the window ends. A plan that fits into one window does not start if too
//! little of the current window is left.

use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::Status;

use super::command_history::CommandHistory;
use crate::simulation::oracle::Step;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;
/// The time that the estimate allows for stopping and starting a database.
const RESTART_MS: u64 = 5_000;

pub fn check(step: &Step<'_>, history: &CommandHistory) -> Result<(), String> {
    let Some((grant, plan)) = step.forward_grant() else {
        return Ok(());
    };
    let window = plan.strategy.window.as_ref();
    let Some(window) = window.filter(|_| !history.overridden.contains(&(plan.id, Gate::Window)))
    else {
        return Ok(());
    };
    let (begins_ms, ends_ms) = parse_window(&window.to_string());
    let now_ms = step.after.head.clock.wall_ms % DAY_MS;
    if !(begins_ms..ends_ms).contains(&now_ms) {
        return Err(format!(
            "{} was granted outside the window {window}",
            grant.node
        ));
    }
    // Estimate the time needed. The first grant needs time for all staged nodes, unless they cannot
    // fit into one window anyway.
    let deadlines = &plan.strategy.deadlines;
    let per_node_ms =
        RESTART_MS + deadlines.drain_grace.0 + deadlines.ready_settle.0 + deadlines.soak.0;
    let staged = plan.nodes.values();
    let staged = staged.filter(|node| node.status == Status::Staged).count() as u64;
    let whole_plan_ms = per_node_ms * staged.div_ceil(plan.strategy.max_unavailable.into());
    let is_first_grant = !history.granted.contains(&plan.id);
    let needed_ms = if is_first_grant && whole_plan_ms <= ends_ms - begins_ms {
        whole_plan_ms
    } else {
        per_node_ms
    };
    match ends_ms - now_ms {
        remaining_ms if remaining_ms >= needed_ms => Ok(()),
        remaining_ms => Err(format!(
            "{} was granted with {remaining_ms} ms left of {window}, but needs {needed_ms} ms",
            grant.node
        )),
    }
}

/// Returns the start and the end of a window in milliseconds since midnight. Supports only the form
/// that the simulation generates, such as `daily 20:26-20:28`, which never spans midnight.
fn parse_window(window: &str) -> (u64, u64) {
    let numbers = window.split([' ', ':', '-']).skip(1);
    let numbers: Vec<u64> = numbers.map(|number| number.parse().unwrap()).collect();
    let parse_time_at = |first: usize| (numbers[first] * 60 + numbers[first + 1]) * MINUTE_MS;
    (parse_time_at(0), parse_time_at(2))
}
