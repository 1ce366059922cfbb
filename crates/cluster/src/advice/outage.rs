//! Reports the two conditions that must never look like normal progress: no node is serving, or a
//! plan is stuck behind a dead host.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, STUCK_AFTER};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;

use super::wait_reasons::{Wait, WaitKind};
use crate::decision::rollout::is_reachable;
use crate::state_machine::state::State;

/// Returns a wait if no node is serving while a plan waits for an unreachable host.
///
/// A plan whose hosts are all reachable can be an intended outage, and ends it without help.
pub(crate) fn wait(state: &State, view: &ClusterView) -> Option<Wait> {
    state.active_plan()?;
    let may_be_serving = |node: &Node| {
        let host = view.hosts.get(&node.name);
        host.is_none_or(|host| match host.fresh_sample() {
            Some(sample) => {
                (sample.healthy || sample.is_health_unknown) && sample.ready && !sample.drained
            }
            // A node with a slot was taken out of rotation, even if its database responds.
            None => node.slot.is_none() && host.probe_result != Some(false),
        })
    };
    if state.nodes.values().any(may_be_serving) {
        return None;
    }
    let hosts = view.hosts.iter();
    let unreachable = hosts
        .filter(|(_, host)| host.fresh_sample().is_none() && host.unreachable_for > HEALTH_AGE_MAX);
    let unreachable: Vec<&NodeName> = unreachable.map(|(name, _)| name).collect();
    let first = unreachable.first()?;
    let names: Vec<&str> = unreachable.iter().map(|name| name.as_str()).collect();
    let detail = format!(
        "OUTAGE: no node is serving, and the daemon on {} is unreachable",
        format_names(&names)
    );
    Some(Wait::new(WaitKind::NeedsPerson, "outage", None, detail).help_unreachable_host(first))
}

/// Marks each wait for a host as needing an operator once the host has been unreachable for
/// `STUCK_AFTER`. A rollback has no timeout that would pause it, so it would otherwise never alert.
pub(crate) fn escalate_stuck_waits(view: &ClusterView, waits: &mut [Wait]) {
    let is_dead = |name: NodeName| {
        let host = view.hosts.get(&name);
        !is_reachable(view, &name) && host.is_some_and(|host| host.unreachable_for > STUCK_AFTER)
    };
    for wait in waits {
        let subject = wait.subject.as_ref().and_then(|name| name.parse().ok());
        if matches!(wait.code.as_str(), "host_silent" | "slot_held_by_silent")
            && subject.is_some_and(is_dead)
        {
            wait.kind = WaitKind::NeedsPerson;
        }
    }
}
