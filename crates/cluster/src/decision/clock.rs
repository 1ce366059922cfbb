//! Keeps update windows closed while the voters' clocks do not confirm the cluster's wall time.
//!
//! If the wall time cannot go back (see `wall_clock`), it stands still until the hosts
//! catch up, possibly inside a window. Only the leader can detect that, because clock readings are
//! not replicated. A wall time that is behind needs no check: each entry advances it before its
//! command tests the window.

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::limits::CLOCK_SKEW_MAX;
use aegis_updates_model::base::quorum_math::reached_by_majority;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;

use crate::state_machine::state::State;

/// Why the cluster's wall time must not open a window.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ClockFault {
    #[error("too few voters have reported their clocks")]
    Unconfirmed,
    #[error("the cluster's clock is {} ahead of its hosts", format_duration(*by_ms))]
    Ahead { by_ms: u64 },
}

/// Checks that the clocks of a majority of the voters have reached the cluster's wall time.
pub(crate) fn check(state: &State, view: &ClusterView) -> Result<(), ClockFault> {
    let voters = state.head.membership.voters.len();
    let readings = view.clocks.values().copied();
    let reached_ms = reached_by_majority(readings, voters).ok_or(ClockFault::Unconfirmed)?;
    let by_ms = state.head.clock.wall_ms.saturating_sub(reached_ms);
    if by_ms > CLOCK_SKEW_MAX.0 {
        return Err(ClockFault::Ahead { by_ms });
    }
    Ok(())
}

/// Blocks a plan that is limited to a window while `check` fails.
pub(super) fn check_window(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
) -> Result<(), BlockedGate> {
    let window = plan.strategy.window.as_ref();
    let Some(window) = window.filter(|_| !plan.overridden.contains(&Gate::Window)) else {
        return Ok(());
    };
    check(state, view).map_err(|fault| {
        let window = window.describe();
        let detail = format!("the update window {window} stays closed because {fault}");
        BlockedGate::new(Gate::Window, detail)
    })
}
