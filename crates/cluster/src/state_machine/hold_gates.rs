//! The checks through which an operator delays a plan: holds and update windows.
//!
//! A hold blocks all plans until it is released or expires. A window limits one plan to certain
//! hours.

use std::cmp::Reverse;

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::hold::Hold;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::{Progress, Status};
use aegis_updates_model::plans::window::Window;

use super::state::State;
use crate::journal::record::actor_name;

/// Returns an error if a hold or the plan's window blocks the plan. Rollbacks are exempt, so that
/// recovery is never delayed.
pub fn check_hold_and_window(state: &State, plan: &Plan) -> Result<(), BlockedGate> {
    if plan.is_rollback_plan() {
        Ok(())
    } else {
        hold(state).and_then(|()| window(state, plan))
    }
}

/// Requires enough time left in the plan's window, so that no node is still out of service when it
/// closes.
fn window(state: &State, plan: &Plan) -> Result<(), BlockedGate> {
    let window = plan.strategy.window.as_ref();
    let Some(window) = window.filter(|_| !plan.overridden.contains(&Gate::Window)) else {
        return Ok(());
    };
    let now = state.head.clock.wall_ms;
    let is_waiting = |node: &&Progress| {
        matches!(
            node.status,
            Status::Pending | Status::Staging | Status::Staged
        )
    };
    // Count at least one node: a node whose update is started again is no longer waiting, but still
    // needs the time.
    let remaining = plan.nodes.values().filter(is_waiting).count().max(1);
    let has_started = plan.cost.first_drain_run_ms.is_some();
    let needed = plan
        .strategy
        .required_window_time(window, remaining, has_started)
        .0;
    let begins_in = format_duration(window.begins_in_ms(now));
    let left_ms = window.left_ms(now);
    let detail = match left_ms.map(|left_ms| left_ms + adjoining_ms(state, window)) {
        Some(remaining) if remaining >= needed => return Ok(()),
        Some(remaining) => format!(
            "the update window {} closes in {}, which is too soon; it reopens in {begins_in}",
            window.describe(),
            format_duration(remaining)
        ),
        None => format!(
            "the update window {} opens in {begins_in}",
            window.describe()
        ),
    };
    Err(BlockedGate::new(Gate::Window, detail))
}

/// Returns the length of the opening that begins as the current one ends, or 0 if there is none.
///
/// A window of whole days, such as `sat,sun 00:00-24:00`, does not close at midnight.
pub(crate) fn adjoining_ms(state: &State, window: &Window) -> u64 {
    let now = state.head.clock.wall_ms;
    let end_ms = window.left_ms(now).map(|left_ms| now + left_ms);
    let adjoining_ms = end_ms.and_then(|end_ms| window.left_ms(end_ms));
    adjoining_ms.unwrap_or(0)
}

/// Returns the holds that have not expired, each with the name of its holder.
pub fn active_holds(state: &State) -> impl Iterator<Item = (&String, &Hold)> {
    let now = state.head.clock.wall_ms;
    let all_holds = state.head.holds.iter();
    all_holds.filter(move |(_, hold)| hold.until_wall_ms > now)
}

/// Returns an error while a hold is active. The message describes the hold that expires last.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn hold(state: &State) -> Result<(), BlockedGate> {
    let mut sorted_holds: Vec<_> = active_holds(state).collect();
    sorted_holds.sort_by_key(|(_, hold)| Reverse(hold.until_wall_ms));
    let Some(((holder, hold), others)) = sorted_holds.split_first() else {
        return Ok(());
    };
    let remaining = hold.until_wall_ms.saturating_sub(state.head.clock.wall_ms);
    let (remaining, why, holder) = (format_duration(remaining), &hold.reason, actor_name(holder));
    let others: Vec<&str> = others
        .iter()
        .map(|(holder, _)| actor_name(holder))
        .collect();
    let others_suffix = if others.is_empty() {
        String::new()
    } else {
        format!(" (also held by {})", format_names(&others))
    };
    let detail =
        format!("rolls are held by {holder} for another {remaining}: {why}{others_suffix}");
    Err(BlockedGate::new(Gate::Hold, detail))
}
