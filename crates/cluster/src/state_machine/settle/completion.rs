//! Decides when a plan has no work left, and sets its final status.
//!
//! That status must be accurate: `Completed` means that every node runs the release, and
//! `RolledBack` that none does. A slot is a node's unit of the `max_unavailable` budget, a permit
//! is its host's lease for a disruptive step, and an intent is its desired state.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use aegis_updates_model::plans::spec::Kind;

use super::{awaits_retry_on_new_binary, has_drifted};
use crate::state_machine::apply::Context;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;
use crate::state_machine::transitions::transition_plan;

/// Ends the plan if no node is in progress and no work remains. `host` is the node whose host
/// proposed the current entry, if any.
pub(super) fn end_if_finished(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
    host: Option<&NodeName>,
) -> Result<(), Refusal> {
    let id = plan.id;
    // Fast path: the node that just reported is usually still in progress.
    let reporting_node = host.and_then(|name| plan.nodes.get(name).zip(state.nodes.get(name)));
    if reporting_node.is_some_and(|(progress, node)| is_updating(progress, node)) {
        return Ok(());
    }
    // Keep going while work remains, unless a node needs an operator or the plan is being
    // cancelled. Always wait for the nodes in progress.
    let nodes_needing_operator = names_with_status(plan, |status| {
        matches!(status, progress::Status::NeedsOperator { .. })
    });
    let has_remaining_work =
        plan.status == Status::InProgress && !plan.nodes.values().rev().all(is_finished);
    if (has_remaining_work && nodes_needing_operator.is_empty() && !plan.cancelling)
        || node_in_progress(state, plan).is_some()
    {
        return Ok(());
    }
    // No host is working, so choose the final status.
    if !nodes_needing_operator.is_empty() && !matches!(plan.status, Status::Paused { .. }) {
        let why = format!(
            "manual intervention is required on {}",
            format_names(&nodes_needing_operator)
        );
        return transition_plan(state, context, id, |plan| {
            let cause = first_failure_suffix(plan).unwrap_or_default();
            plan.fail(format!("{why}{cause}"))
        });
    }
    if plan.cancelling {
        return transition_plan(state, context, id, Plan::cancelled);
    }
    match plan.status {
        Status::InProgress => end_forward(state, context, plan),
        Status::RollingBack => end_rollback(state, context, plan),
        _ => Ok(()),
    }
}

/// Returns the error of the first node that needs an operator, as a suffix for the plan's detail.
///
/// Returns `None` for a plan without data checks, such as a drain.
fn first_failure_suffix(plan: &Plan) -> Option<String> {
    plan.data.as_ref()?;
    plan.nodes.values().find_map(|node| match &node.status {
        progress::Status::NeedsOperator { detail, .. } => Some(format!(": {detail}")),
        _ => None,
    })
}

const fn is_finished(node: &Progress) -> bool {
    matches!(
        node.status,
        progress::Status::Updated | progress::Status::Skipped { .. }
    )
}

/// Ends a plan whose nodes are all updated or skipped. Any skipped node makes it `Failed`, because
/// the versions are mixed.
fn end_forward(state: &mut State, context: &mut Context<'_>, plan: &Plan) -> Result<(), Refusal> {
    // Quorum was lost, and an automatic rollback is scheduled.
    if plan.rollback_notice_until_run_ms.is_some() {
        return Ok(());
    }
    let skipped = names_with_status(plan, |status| {
        matches!(status, progress::Status::Skipped { .. })
    });
    if skipped.is_empty() {
        return transition_plan(state, context, plan.id, Plan::complete);
    }
    transition_plan(state, context, plan.id, |plan| {
        plan.fail(format!("skipped: {}", format_names(&skipped)))
    })
}

/// Ends a finished rollback as `RolledBack`, or as `Failed` if any node may still run the new
/// release.
fn end_rollback(state: &mut State, context: &mut Context<'_>, plan: &Plan) -> Result<(), Refusal> {
    if plan
        .nodes
        .iter()
        .any(|(name, node)| needs_rollback(plan, name, node))
    {
        return Ok(());
    }
    // Find the nodes that may still run the new release.
    let is_left_on_new = |(name, node): &(&NodeName, &Progress)| {
        let stays_on_new = matches!(
            node.status,
            // A node whose slot was released after its restart permit may run either binary.
            progress::Status::Updated | progress::Status::Updating { .. }
        );
        let skipped = matches!(node.status, progress::Status::Skipped { .. });
        let failed = matches!(node.status, progress::Status::Failed { .. });
        // A node that was skipped before it got a permit never ran the new binary.
        let stays_on_new = stays_on_new || (skipped && node.permitted);
        stays_on_new
            || (failed && !plan.rolls_back(name))
            || awaits_retry_on_new_binary(state, plan, name, node)
            || has_drifted(state, plan, name, node)
    };
    let is_left_on_new = plan.nodes.iter().filter(is_left_on_new);
    let nodes_on_new_release: Vec<String> =
        is_left_on_new.map(|(name, _)| name.to_string()).collect();
    if nodes_on_new_release.is_empty() {
        return transition_plan(state, context, plan.id, Plan::rolled_back);
    }
    transition_plan(state, context, plan.id, |plan| {
        let why = plan.detail.take().map(|why| format!("{why}; "));
        let why = why.unwrap_or_default();
        let description = match plan.kind {
            Kind::Restart => "still running with the new settings".to_owned(),
            Kind::Update | Kind::Drain | Kind::Rollback => "still on the new release".to_owned(),
        };
        plan.fail(format!(
            "{why}{description}: {}",
            format_names(&nodes_on_new_release)
        ))
    })
}

/// Returns whether the plan's rollback still has to roll back this node.
pub(crate) fn needs_rollback(plan: &Plan, name: &NodeName, node: &Progress) -> bool {
    let can_roll_back = matches!(
        node.status,
        progress::Status::Failed { .. }
            | progress::Status::Updated
            | progress::Status::Updating { .. }
            | progress::Status::RollingBack { .. }
    );
    // A node that already ran the target before the plan started has nothing to roll back.
    let may_have_changed = node.permitted || matches!(node.status, progress::Status::Failed { .. });
    plan.rolls_back(name) && can_roll_back && may_have_changed
}

/// Returns a node whose host is working, or may be working, for this plan.
///
/// Once a node needs an operator, no other node is rolled back. Nodes that failed or are waiting
/// for another grant then no longer count, or the plan would never end.
pub(super) fn node_in_progress<'a>(state: &'a State, plan: &'a Plan) -> Option<&'a NodeName> {
    let needs_operator =
        |node: &Progress| matches!(node.status, progress::Status::NeedsOperator { .. });
    let any_needs_operator = plan.nodes.values().any(needs_operator);
    let is_called_off = |name: &NodeName| plan.rolls_back(name) || plan.cancelling;
    plan.nodes
        .join(&state.nodes)
        .find_map(|(name, progress, node)| {
            let is_abandoned = match progress.status {
                progress::Status::Skipped { .. } | progress::Status::NeedsOperator { .. } => true,
                // A cancellation leaves a failed node as it is, so its host has no more work.
                progress::Status::Failed { .. } => any_needs_operator || plan.cancelling,
                // The slot is from an earlier plan, and this plan will not touch the node.
                progress::Status::Pending
                | progress::Status::Staging
                | progress::Status::Staged
                    if is_called_off(name) && !progress.permitted =>
                {
                    true
                }
                _ => any_needs_operator && node.result.is_some(),
            };
            let is_working =
                node.slot.as_ref().is_some_and(|slot| slot.plan == plan.id) && !is_abandoned;
            (is_working || is_updating(progress, node)).then_some(name)
        })
}

/// Returns whether the node is being updated. A node whose slot an operator released has no intent,
/// and does not count.
const fn is_updating(progress: &Progress, node: &Node) -> bool {
    matches!(progress.status, progress::Status::Updating { .. }) && node.intent.is_some()
}

fn names_with_status(plan: &Plan, predicate: impl Fn(&progress::Status) -> bool) -> Vec<String> {
    plan.nodes
        .iter()
        .filter(|(_, node)| predicate(&node.status))
        .map(|(name, _)| name.to_string())
        .collect()
}
