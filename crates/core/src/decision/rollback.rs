//! Chooses the next action of a plan whose status is `RollingBack`.
//!
//! A rollback has its own safety checks. An unhealthy node needs only a Raft quorum and a stable
//! membership.

use crate::decision::decide::Decision;
use crate::decision::rollout::{blocked_by_silent, grant, hand_over, host_works, is_stale};
use crate::decision::{gates, handoff, order, waiting};
use crate::fleet::intent::Goal;
use crate::fleet::node::Node;
use crate::fleet::view::ClusterView;
use crate::plans::plan::Plan;
use crate::plans::progress::Status;
use crate::state_machine::commands::Purpose;
use crate::state_machine::settle::needs_back;
use crate::state_machine::state::State;

/// Returns the next rollback grant or leadership transfer, or the reasons for waiting. No further
/// node is rolled back once one needs an operator.
pub fn next(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    let broken = plan
        .nodes
        .iter()
        .find_map(|(name, node)| match &node.status {
            Status::NeedsOperator { detail, .. } => Some((name, detail)),
            _ => None,
        });
    if let Some((name, why)) = broken {
        return Decision::wait(vec![waiting::needs_operator(name, why)]);
    }
    let left: Vec<_> = plan
        .nodes
        .iter()
        .filter(|(name, node)| needs_back(plan, name, node))
        .map(|(name, _)| name)
        .collect();
    let mut waits = Vec::new();
    for node in order::back(state, view, plan, &left) {
        if works_on_it(state, view, node) {
            waits.push(host_works(state, view, plan, node));
            continue;
        }
        let blocked = gates::for_rollback(state, view, plan, node);
        if !blocked.is_empty() {
            waits.extend(waiting::gates(plan.id, &node.name, &blocked));
            waits.extend(blocked_by_silent(state, view, node));
            continue;
        }
        if handoff::is_due(state, view, node) {
            return hand_over(state, view, plan);
        }
        let marked = order::is_sick(view, node);
        return Decision {
            waits,
            ..Decision::propose(grant(view, plan, node, Purpose::Rollback { marked }))
        };
    }
    Decision::wait(waits)
}

/// Returns whether the host must finish its current work before the node gets a rollback grant.
/// That work is a rollback whose grant needs no renewal, a revert, or an update that has no restart
/// permit yet and is reverted first.
fn works_on_it(state: &State, view: &ClusterView, node: &Node) -> bool {
    let Some(intent) = node.intent.as_ref().filter(|_| node.answered.is_none()) else {
        return false;
    };
    let heard = view
        .hosts
        .get(&node.name)
        .is_some_and(|host| host.fresh().is_some());
    match intent.goal {
        Goal::Rollback { .. } => !(is_stale(state, view, node) && heard),
        Goal::Update { .. } | Goal::Drain => !node.past_boundary(),
        Goal::Stage { .. } => false,
        Goal::Revert => true,
    }
}
