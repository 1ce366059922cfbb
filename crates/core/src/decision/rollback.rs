//! Chooses the next action of a plan whose status is `RollingBack`.
//!
//! A rollback has its own safety checks. A database that does not respond needs only a Raft quorum
//! and a stable membership.
//!
//! A *grant* is the leader's decision to let one node be disrupted. An *intent* is the work that
//! the leader has assigned to a node. A *revert* returns a node to rotation on its unchanged
//! binary.

use super::wait_reasons;
use crate::decision::decide::Decision;
use crate::decision::rollout::{
    grant, host_working_wait, is_grant_stale, transfer_leadership, unreachable_slot_holders,
};
use crate::decision::{gates, handoff, order};
use crate::fleet::intent::Goal;
use crate::fleet::node::Node;
use crate::fleet::view::ClusterView;
use crate::plans::plan::Plan;
use crate::plans::progress::Status;
use crate::state_machine::commands::Purpose;
use crate::state_machine::settle::needs_rollback;
use crate::state_machine::state::State;

/// Returns the next rollback grant or leadership transfer, or the reasons for waiting. No further
/// node is rolled back once one needs an operator.
pub fn next(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    let stuck_node = plan
        .nodes
        .iter()
        .find_map(|(name, node)| match &node.status {
            Status::NeedsOperator { detail, .. } => Some((name, detail)),
            _ => None,
        });
    if let Some((name, why)) = stuck_node {
        return Decision::wait(vec![wait_reasons::needs_operator(name, why)]);
    }
    let remaining: Vec<_> = plan
        .nodes
        .iter()
        .filter(|(name, node)| needs_rollback(plan, name, node))
        .map(|(name, _)| name)
        .collect();
    let mut waits = Vec::new();
    for node in order::rollback_order(state, view, plan, &remaining) {
        if is_host_busy(state, view, node) {
            waits.push(host_working_wait(state, view, plan, node));
            continue;
        }
        let blocked = gates::for_rollback(state, view, plan, node);
        if !blocked.is_empty() {
            waits.extend(wait_reasons::gates(plan.id, &node.name, &blocked));
            waits.extend(unreachable_slot_holders(state, view, node));
            continue;
        }
        if handoff::is_required(state, view, node) {
            return transfer_leadership(state, view, plan);
        }
        let is_unhealthy = order::is_unhealthy(view, node);
        return Decision {
            waits,
            ..Decision::propose(grant(view, plan, node, Purpose::Rollback { is_unhealthy }))
        };
    }
    Decision::wait(waits)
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
    let reachable = view
        .hosts
        .get(&node.name)
        .is_some_and(|host| host.fresh_sample().is_some());
    match intent.goal {
        Goal::Rollback { .. } => !(is_grant_stale(state, view, node) && reachable),
        Goal::Update { .. } | Goal::Drain => !node.is_past_commit_point(),
        Goal::Stage { .. } => false,
        Goal::Revert => true,
    }
}
