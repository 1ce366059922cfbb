//! The cluster's side of a database handover (`fleet::handover`): which nodes may lead, and when a
//! plan must wait.

use aegis_updates_model::base::address::host_and_port;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::handover::{Handover, HandoverFacts};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;

use crate::state_machine::state::State;

/// Extracts what the host of `node` needs for its transfers.
pub fn facts(state: &State, node: &Node) -> HandoverFacts {
    let intent = node.intent.as_ref();
    let plan = intent.and_then(|intent| state.plans.get(&intent.plan));
    let is_unavailable = |it: &Node| it.is_being_disrupted() || it.marked_down.is_some();
    let others = state.nodes.values().filter(|it| it.name != node.name);
    HandoverFacts {
        address: host_and_port(&node.address).to_owned(),
        active_plans: state.active_plan_ids(),
        plan: plan.map(|plan| plan.id),
        is_only_node: plan.is_some_and(|plan| plan.nodes.len() == 1),
        unavailable: others
            .filter(|it| is_unavailable(it))
            .map(|it| it.name.to_string())
            .collect(),
        obstacle: if node.observe_only {
            Some("the node is observe-only")
        } else if is_unavailable(node) {
            Some("the node is drained or marked down")
        } else {
            is_unverified(state, node).then_some("the node did not pass its last update")
        },
    }
}

/// Whether the last plan that disrupted the node left it without a successful verification.
fn is_unverified(state: &State, node: &Node) -> bool {
    let plans = state.plans.values();
    let last = plans
        .filter_map(|plan| plan.nodes.get(&node.name))
        .filter(|progress| progress.permitted)
        .max_by_key(|progress| progress.since_run_ms);
    last.is_some_and(|progress| {
        !matches!(
            progress.status,
            Status::Staged | Status::Updated | Status::RolledBack
        )
    })
}

/// Blocks a hard fork, which would stop the leader together with every possible successor. The
/// rollback of an earlier one proceeds, because it has no other form.
pub(super) fn check_hard_fork(view: &ClusterView, plan: &Plan) -> Result<(), BlockedGate> {
    if plan.strategy.hard_fork
        && !plan.is_rollback_plan()
        && reports(view).any(|(_, it)| !it.is_alone)
    {
        let detail = "a hard fork would restart the database's primary without a handover, and its \
                      replicas would lose whatever it has not saved; use a plan without --hard-fork";
        return Err(BlockedGate::new(Gate::SafeToStop, detail.to_owned()));
    }
    Ok(())
}

/// Returns the node whose hand-back a plan must wait for, so that it stops neither of the two nodes.
/// The host limits that wait. The repair of an unhealthy node is not delayed.
pub(crate) fn returning_leader<'a>(state: &State, view: &'a ClusterView) -> Option<&'a NodeName> {
    let (name, _) = reports(view).find(|(name, handover)| {
        handover.stuck.is_none()
            && handover.standing.is_hand_back_due(&state.active_plan_ids())
            && view.hosts.get(*name).and_then(Host::fresh_health) == Some(true)
    })?;
    Some(name)
}

pub(crate) fn reports(view: &ClusterView) -> impl Iterator<Item = (&NodeName, &Handover)> {
    view.groups()
        .filter_map(|(name, group)| Some((name, group.handover.as_ref()?)))
}
