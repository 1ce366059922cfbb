//! Reports a cluster clock that is ahead of the hosts' clocks and cannot be set back.

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::limits::CLOCK_SKEW_MAX;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::view::ClusterView;

use super::wait::{Wait, WaitKind};
use crate::decision::clock::{self, ClockFault};
use crate::state_machine::state::State;
use crate::state_machine::wall_clock::{is_correction, stamp_ms};

/// Returns the wait for a wall time that stands still. Only an operator can tell whether the
/// cluster or its hosts are wrong.
pub(super) fn wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let Err(ClockFault::Ahead { by_ms }) = clock::check(state, view) else {
        return None;
    };
    let next_stamp_ms = stamp_ms(state, view.clocks.values().copied().collect())?;
    if is_correction(state, next_stamp_ms) {
        return None;
    }
    let earliest_ms = state.head.clock.wall_ms.saturating_sub(CLOCK_SKEW_MAX.0);
    let behind: Vec<&str> = view
        .clocks
        .iter()
        .filter(|(_, wall_ms)| **wall_ms < earliest_ms)
        .filter_map(|(member, _)| state.node_of_member(*member))
        .map(|node| node.name.as_str())
        .collect();
    let hosts = format_names(&behind);
    let detail = format!(
        "the cluster's clock is {} ahead of the time on {hosts}, and stands still for that long; \
         until then, no update window opens and no hold or token expires",
        format_duration(by_ms)
    );
    let wait = Wait::new(WaitKind::NeedsPerson, "clock_ahead", None, detail)
        .then("the hosts catch up with the cluster's clock")
        .within(by_ms)
        .help(
            format!("on {hosts}, if the time there is wrong"),
            "timedatectl set-ntp true",
        );
    Some(wait)
}
