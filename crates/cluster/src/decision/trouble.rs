//! Decides when the leader reports that a node is failing outside a plan, and when it has recovered.
//!
//! A plan reports the failures of its own nodes, and takes them down on purpose, so those nodes raise
//! nothing here. The reports only become notifications, and no other decision depends on them.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;

use crate::journal::node_trouble::NodeTrouble;
use crate::state_machine::commands::RecordTrouble;
use crate::state_machine::state::State;

/// The fewest crashes within an hour that need an operator.
pub(crate) const CRASHES_MIN: u32 = 2;
/// A shorter outage, such as a restart of the daemon or the database, pages no operator.
const OUTAGE_MIN: Millis = Millis::seconds(30);

/// Returns the changes since the last reports.
pub fn changes(state: &State, view: &ClusterView) -> Vec<RecordTrouble> {
    let failing = &state.head.failing_nodes;
    let mut changes = Vec::new();
    for name in failing {
        let node = state.nodes.get(name);
        if node.is_none_or(|node| is_healthy(view, node)) {
            let node = name.clone();
            changes.push(RecordTrouble {
                node,
                trouble: None,
            });
        }
    }
    for node in state.nodes.values() {
        let is_known = failing.contains(&node.name) || node.marked_down.is_some();
        if is_known || state.active_plan_of(&node.name).is_some() {
            continue;
        }
        if let trouble @ Some(_) = find_trouble(view, node) {
            let node = node.name.clone();
            changes.push(RecordTrouble { node, trouble });
        }
    }
    changes
}

fn find_trouble(view: &ClusterView, node: &Node) -> Option<NodeTrouble> {
    let host = view.hosts.get(&node.name)?;
    let Some(sample) = host.fresh_sample() else {
        return (host.unreachable_for >= OUTAGE_MIN).then_some(NodeTrouble::Unreachable);
    };
    if sample.remarks.recent_crashes >= CRASHES_MIN {
        Some(NodeTrouble::Crashing)
    } else if host.unhealthy_for.is_some_and(|it| it >= OUTAGE_MIN) {
        Some(NodeTrouble::Unhealthy)
    } else {
        None
    }
}

/// A recovery needs a healthy sample. A new leader has no samples at first, which proves nothing.
fn is_healthy(view: &ClusterView, node: &Node) -> bool {
    let sample = view.fresh_sample(&node.name);
    sample.is_some_and(|it| it.healthy && it.remarks.recent_crashes < CRASHES_MIN)
}
