//! Chooses the next action of a plan whose status is `RollingBack`.
//!
//! A rollback has its own safety checks. A database that does not respond needs only a Raft quorum
//! and a stable membership.

use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;

use crate::decision::decide::{Decision, Delay};
use crate::decision::rollout::{grant, is_grant_stale, is_reachable, transfer_leadership};
use crate::decision::{gates, handoff, order};
use crate::state_machine::commands::Purpose;
use crate::state_machine::settle::needs_rollback;
use crate::state_machine::state::State;

/// Returns the next rollback grant or leadership transfer, or the reasons for waiting. No further
/// node is rolled back once one needs an operator.
pub(crate) fn next(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    let stuck_node = plan
        .nodes
        .iter()
        .find_map(|(name, node)| match &node.status {
            Status::NeedsOperator { detail, .. } => Some((name, detail)),
            _ => None,
        });
    if let Some((name, why)) = stuck_node {
        return Decision::wait(vec![(
            plan.id,
            Delay::NeedsOperator(name.clone(), why.clone()),
        )]);
    }
    let remaining: Vec<_> = plan
        .nodes
        .iter()
        .filter(|(name, node)| needs_rollback(plan, name, node))
        .map(|(name, _)| name)
        .collect();
    let mut delays = Vec::new();
    for node in order::rollback_order(state, view, plan, &remaining) {
        if is_host_busy(state, view, node) {
            delays.push((plan.id, Delay::HostWorking(node.name.clone())));
            continue;
        }
        let blocked = gates::for_rollback(state, view, plan, node);
        if !blocked.is_empty() {
            delays.push((plan.id, Delay::Blocked(node.name.clone(), blocked)));
            continue;
        }
        if handoff::is_required(state, view, node) {
            return transfer_leadership(state, view, plan);
        }
        let is_unhealthy = order::is_unhealthy(view, node);
        return Decision {
            delays,
            ..Decision::propose(grant(view, plan, node, Purpose::Rollback { is_unhealthy }))
        };
    }
    Decision::wait(delays)
}

/// Returns whether the host must finish its current work before the node gets a rollback grant.
/// That applies to:
///
/// - a rollback, unless its grant needs renewal;
/// - a revert;
/// - an update or drain that has no permission to restart yet, and so is reverted first.
fn is_host_busy(state: &State, view: &ClusterView, node: &Node) -> bool {
    let Some(intent) = node.intent.as_ref().filter(|_| node.result.is_none()) else {
        return false;
    };
    let reachable = is_reachable(view, &node.name);
    match intent.goal {
        Goal::Rollback { .. } => !(is_grant_stale(state, view, node) && reachable),
        Goal::Update { .. } | Goal::Drain => !node.is_past_commit_point(),
        Goal::Stage { .. } => false,
        Goal::Revert => true,
    }
}
