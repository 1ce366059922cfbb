//! Chooses the next action of a plan that is moving forward.
//!
//! Once every node has staged the release, the leader proposes a grant for the next node, unless a
//! safety check blocks it. `rollback` shares several helpers from this file.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::limits::GRANT_AGE_MAX;
use aegis_updates_model::fleet::intent::{OthersHealthy, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::BlockedGate;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;

use crate::decision::decide::{Decision, Delay};
use crate::decision::{gates, handoff, order};
use crate::state_machine::breaking_changes;
use crate::state_machine::commands::{Command, Grant, Purpose, RecordHandoffFailure};
use crate::state_machine::state::State;

/// Returns the plan's next grant or leadership transfer, or the reasons that it is waiting.
pub(crate) fn next(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    let mut delays = Vec::new();
    for (name, progress, node) in plan.nodes.join(&state.nodes) {
        match &progress.status {
            Status::Pending | Status::Staging => {
                delays.push((plan.id, Delay::Staging(name.clone())));
            }
            Status::Updating { .. } => match renew_grant(state, view, plan, node) {
                Some(command) => return Decision::propose(command),
                None => delays.push((plan.id, Delay::HostWorking(node.name.clone()))),
            },
            _ => {}
        }
    }
    if !plan.all_staged() {
        return Decision::wait(delays);
    }
    grant_next(state, view, plan, delays)
}

/// Returns a new grant for a node in progress that needs one, if its host is reachable and the
/// checks pass. A node needs one if its grant expired unused, or if an operator released its slot.
/// A node that may already restart (is past its commit point) never does.
fn renew_grant(state: &State, view: &ClusterView, plan: &Plan, node: &Node) -> Option<Command> {
    let slot_released = node.intent.is_none() && node.slot.is_none();
    let needs_new_grant = slot_released || is_grant_stale(state, view, node);
    if !needs_new_grant || node.is_past_commit_point() {
        return None;
    }
    let reachable = is_reachable(view, &node.name);
    let (purpose, blocked) = grant_checks(state, view, plan, node);
    (reachable && blocked.is_empty()).then(|| grant(view, plan, node, purpose))
}

/// Returns the purpose of a grant for `node` and the checks that block it. In a plan of kind
/// `Rollback`, an unhealthy node gets the relaxed rollback checks.
fn grant_checks(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> (Purpose, Vec<BlockedGate>) {
    if plan.is_running_rollback_plan() && order::is_unhealthy(view, node) {
        let purpose = Purpose::Rollback { is_unhealthy: true };
        return (purpose, gates::for_rollback(state, view, plan, node));
    }
    let blocked = gates::for_update(state, view, plan, node);
    (Purpose::Update, blocked)
}

/// Returns whether the node has an unused grant that can no longer get a drain permit, because it
/// is too old or from another term.
pub(crate) fn is_grant_stale(state: &State, view: &ClusterView, node: &Node) -> bool {
    let Some(grant_info) = node
        .intent
        .as_ref()
        .and_then(|intent| intent.grant.as_ref())
    else {
        return false;
    };
    let is_expired = grant_info.term != view.term
        || state.run_ms().saturating_sub(grant_info.run_ms) > GRANT_AGE_MAX.0;
    is_expired && node.result.is_none() && node.open_permit(PermitKind::Drain).is_none()
}

/// Proposes a grant for the next staged node, unless a check blocks it or leadership must move
/// first. `delays` holds the reasons collected so far.
fn grant_next(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    mut delays: Vec<(PlanId, Delay)>,
) -> Decision {
    let staged = plan
        .nodes
        .join(&state.nodes)
        .filter_map(|(_, progress, node)| (progress.status == Status::Staged).then_some(node));
    let Some(node) = order::first_to_update(view, plan.strategy.order, staged) else {
        return Decision::wait(delays);
    };
    let (purpose, blocked) = grant_checks(state, view, plan, node);
    if !blocked.is_empty() {
        delays.push((plan.id, Delay::Blocked(node.name.clone(), blocked)));
        return Decision::wait(delays);
    }
    if let Err(refusal) = breaking_changes::check_next_node(state, plan, node) {
        delays.push((plan.id, Delay::BreakingChange(Box::new(refusal))));
        return Decision::wait(delays);
    }
    if handoff::is_required(state, view, node) {
        return transfer_leadership(state, view, plan);
    }
    Decision {
        delays,
        ..Decision::propose(grant(view, plan, node, purpose))
    }
}

/// Transfers leadership away from this member. If no voter can take over, it proposes to record the
/// failed transfer.
pub(crate) fn transfer_leadership(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    match handoff::target(state, view, plan) {
        Some(target) => Decision {
            handoff: Some(target),
            ..Decision::default()
        },
        None => Decision::propose(Command::RecordHandoffFailure(RecordHandoffFailure {
            target: None,
            reason: "no other voter is caught up and free".to_owned(),
        })),
    }
}

/// Builds a grant for `node`, including the health samples that justify it.
pub(crate) fn grant(view: &ClusterView, plan: &Plan, node: &Node, purpose: Purpose) -> Command {
    let mut evidence = gates::evidence(view);
    Command::Grant(Grant {
        plan: plan.id,
        revision: plan.revision,
        node: node.name.clone(),
        expected_generation: node.generation,
        purpose,
        others: OthersHealthy::summarize(&mut evidence, &node.name, view.hosts.keys()),
        evidence,
    })
}

pub(crate) fn is_reachable(view: &ClusterView, name: &NodeName) -> bool {
    view.fresh_sample(name).is_some()
}
