//! Counts the finished nodes of a plan, and estimates its remaining time.

use aegis_updates_cluster::state_machine::hold_gates;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::view::Remarks;
use aegis_updates_model::plans::estimate::{self, Pace};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::{balancer_waits, progress};

use super::ProgressSummary;
use crate::nodes::Hosts;

fn remarks<'a>(hosts: &'a Hosts, node: &NodeName) -> Option<&'a Remarks> {
    Some(&hosts.get(node)?.sample.as_ref()?.remarks)
}

fn estimate_ms(plan: &Plan, paces: &[Pace]) -> u64 {
    let strategy = &plan.strategy;
    let optional = balancer_waits::optional(plan);
    estimate::duration(
        paces,
        strategy.max_unavailable,
        &strategy.deadlines,
        &optional,
    )
    .0
}

/// Estimates how long the rollback of these nodes takes, from what their hosts have reported.
pub(super) fn estimate_rollback_ms(plan: &Plan, nodes: &[NodeName], hosts: &Hosts) -> u64 {
    let reports = Vec::from_iter(nodes.iter().map(|name| remarks(hosts, name)));
    let optional = balancer_waits::optional(plan);
    estimate::rollback_duration(&reports, &plan.strategy, &optional).0
}

impl ProgressSummary {
    pub(super) fn from_plan(plan: &Plan, state: &State, hosts: &Hosts) -> Self {
        let back = plan.status == Status::RollingBack;
        let is_done = |node: &&progress::Progress| {
            if back {
                node.status == progress::Status::RolledBack
            } else {
                node.status == progress::Status::Updated
            }
        };
        // A plan that is rolling back or being cancelled starts no further nodes, so only those
        // that received a permit count.
        let is_ending = back || plan.cancelling;
        let affected = plan
            .nodes
            .values()
            .filter(|node| node.permitted || !is_ending);
        let total = affected.count();
        // A finished node's `since_run_ms` is the time at which it finished.
        let done: Vec<_> = plan.nodes.values().filter(is_done).collect();
        let last_finished_ms = done.iter().map(|node| node.since_run_ms).max();
        let first_drain_ms = plan.cost.first_drain_run_ms;
        // Until a node has finished, estimate the remaining time from the strategy and the rehearsals.
        let initial_estimate = || {
            let pace = |name| remarks(hosts, name).map_or_else(Pace::default, Remarks::pace);
            let paces = Vec::from_iter(plan.nodes.keys().map(pace));
            let total_ms = estimate_ms(plan, &paces);
            let elapsed_ms = first_drain_ms.map_or(0, |first_drain_ms| {
                state.run_ms().saturating_sub(first_drain_ms)
            });
            (!is_ending).then(|| total_ms.saturating_sub(elapsed_ms))
        };
        // There is no estimate while a hold or the update window blocks the plan.
        let is_blocked = !back && hold_gates::check_hold_and_window(state, plan).is_err();
        // Otherwise, extrapolate from the average time per finished node.
        let left_ms =
            last_finished_ms
                .zip(first_drain_ms)
                .and_then(|(last_finished_ms, first_drain_ms)| {
                    let per_node_ms =
                        last_finished_ms.checked_sub(first_drain_ms)? / done.len() as u64;
                    let elapsed_ms = state.run_ms().saturating_sub(last_finished_ms);
                    let remaining_ms = per_node_ms * total.saturating_sub(done.len()) as u64;
                    // If the current node is taking longer than the average so far, there is no useful
                    // estimate.
                    (elapsed_ms < per_node_ms).then(|| remaining_ms.saturating_sub(elapsed_ms))
                });
        Self {
            plan: plan.id,
            done: done.len(),
            total,
            left_ms: if done.is_empty() {
                initial_estimate()
            } else {
                left_ms
            }
            .filter(|remaining_ms| *remaining_ms > 0 && !is_blocked),
        }
    }
}
