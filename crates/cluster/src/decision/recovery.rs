//! The leader's rules for a database that is unhealthy but responds (R7 in
//! `docs/internals/invariants.md`). It may still hold a vote or serve reads.

use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::spread::Spread;
use aegis_updates_model::fleet::view::{ClusterView, Sample};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Step;

use super::replication::is_excluded;
use crate::state_machine::state::State;

/// Blocks the disruption of such a database while another node is being restarted.
///
/// Two nodes can both have a grant, if they were down when they got it. Their names then decide
/// which gets its permits first, so that two simultaneous requests cannot both pass.
pub(crate) fn check_one_at_a_time(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    let Some(sample) = degraded_sample(view, node).filter(|_| !plan.strategy.hard_fork) else {
        return Ok(());
    };
    // In a group without a quorum, the first repaired member cannot pass verification alone.
    let restores_quorum = plan.strategy.is_repair(state.nodes.len())
        && sample.replication.is_some()
        && !sample.is_caught_up();
    let goes_first = |other: &&Node| {
        let is_exempt = match view.fresh_sample(&other.name) {
            Some(it) => {
                restores_quorum
                    && it.generation == other.generation
                    && it.step >= Some(Step::Verifying)
            }
            None => is_excluded(plan, other),
        };
        let has_priority =
            other.is_past_commit_point() || !node.is_being_disrupted() || other.name < node.name;
        other.is_being_disrupted() && has_priority && !is_exempt
    };
    match state.other_slot_holders(&node.name).find(goes_first) {
        Some(other) => {
            let detail = format!(
                "its database still responds, so it waits until {} has finished",
                other.name
            );
            Err(BlockedGate::new(Gate::SafeToStop, detail))
        }
        None => Ok(()),
    }
}

/// Whether the node responds, and is unhealthy for a reason other than the plan's release.
pub(crate) fn has_cluster_wide_symptom(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> bool {
    degraded_sample(view, node).is_some_and(|sample| {
        Spread::around(&node.name, plan, state.nodes.values())
            .is_cluster_wide(sample.is_caught_up())
    })
}

/// Whether the plan repairs a cluster that has lost most of its nodes, and this is one of them.
pub(crate) fn repairs(state: &State, view: &ClusterView, plan: &Plan, node: &Node) -> bool {
    let is_out = |it: &Sample| !it.healthy || (node.slot.is_some() && (it.drained || !it.ready));
    plan.strategy.is_repair(state.nodes.len()) && view.fresh_sample(&node.name).is_some_and(is_out)
}

fn degraded_sample<'a>(view: &'a ClusterView, node: &Node) -> Option<&'a Sample> {
    view.fresh_sample(&node.name)
        .filter(|it| !it.healthy && it.responds())
}
