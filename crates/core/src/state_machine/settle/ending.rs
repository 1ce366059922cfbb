//! When a plan has nothing left to do, and as what it ends.

use super::waits_on_new;
use crate::base::ids::NodeName;
use crate::base::text::few;
use crate::fleet::node::Node;
use crate::plans::plan::{Plan, Status};
use crate::plans::progress::{self, Progress};
use crate::plans::spec::Kind;
use crate::state_machine::apply::Context;
use crate::state_machine::edges::move_plan;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;

/// Ends the plan when nothing is in hand and nothing is left to do.
pub(super) fn end(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
    host: Option<&NodeName>,
) -> Result<(), Refusal> {
    let id = plan.id;
    // Mostly it is the one that has just reported.
    let reported = host.and_then(|name| plan.nodes.get(name).zip(state.nodes.get(name)));
    if reported.is_some_and(|(progress, node)| moves(progress, node)) {
        return Ok(());
    }
    let broken = names(plan, |status| {
        matches!(status, progress::Status::NeedsOperator { .. })
    });
    let has_more = plan.status == Status::InProgress && !plan.nodes.values().rev().all(is_over);
    if (has_more && broken.is_empty() && !plan.cancelling) || in_hand(state, plan).is_some() {
        return Ok(());
    }
    if !broken.is_empty() && !matches!(plan.status, Status::Paused { .. }) {
        let why = state.stored_text().needs_operator(few(&broken));
        return move_plan(state, context, id, |plan| {
            let cause = first_cause(plan).unwrap_or_default();
            plan.fail(format!("{why}{cause}"))
        });
    }
    if plan.cancelling {
        return move_plan(state, context, id, Plan::cancelled);
    }
    match plan.status {
        Status::InProgress => end_forward(state, context, plan),
        Status::RollingBack => end_back(state, context, plan),
        _ => Ok(()),
    }
}

/// Plans from before cluster version 2 keep the shorter text, which older members also compute.
fn first_cause(plan: &Plan) -> Option<String> {
    plan.data.as_ref()?;
    plan.nodes.values().find_map(|node| match &node.status {
        progress::Status::NeedsOperator { detail, .. } => Some(format!(": {detail}")),
        _ => None,
    })
}

const fn is_over(node: &Progress) -> bool {
    matches!(
        node.status,
        progress::Status::Updated | progress::Status::Skipped { .. }
    )
}

/// Every node is over.
fn end_forward(state: &mut State, context: &mut Context<'_>, plan: &Plan) -> Result<(), Refusal> {
    if plan.notice_until_run_ms.is_some() {
        return Ok(());
    }
    let skipped = names(plan, |status| {
        matches!(status, progress::Status::Skipped { .. })
    });
    if skipped.is_empty() {
        return move_plan(state, context, plan.id, Plan::complete);
    }
    move_plan(state, context, plan.id, |plan| {
        plan.fail(format!("skipped: {}", few(&skipped)))
    })
}

fn end_back(state: &mut State, context: &mut Context<'_>, plan: &Plan) -> Result<(), Refusal> {
    if plan
        .nodes
        .iter()
        .any(|(name, node)| needs_back(plan, name, node))
    {
        return Ok(());
    }
    let left = |(name, node): &(&NodeName, &Progress)| {
        let stays = matches!(
            node.status,
            // Released past its boundary, it may run either.
            progress::Status::Updated | progress::Status::Updating { .. }
        );
        let skipped = matches!(node.status, progress::Status::Skipped { .. });
        let failed = matches!(node.status, progress::Status::Failed { .. });
        // Skipped before its boundary, it was never on it.
        let stays = stays || (skipped && node.permitted);
        stays || (failed && !plan.takes_back(name)) || waits_on_new(state, plan, name, node)
    };
    let left = plan.nodes.iter().filter(left);
    let new: Vec<String> = left.map(|(name, _)| name.to_string()).collect();
    if new.is_empty() {
        return move_plan(state, context, plan.id, Plan::rolled_back);
    }
    let text = state.stored_text();
    move_plan(state, context, plan.id, |plan| {
        let why = plan.detail.take().map(|why| format!("{why}; "));
        let why = why.unwrap_or_default();
        let what = match plan.kind {
            Kind::Restart => text.still_on_new_settings(),
            Kind::Update | Kind::Drain | Kind::Rollback => "still on the new release".to_owned(),
        };
        plan.fail(format!("{why}{what}: {}", few(&new)))
    })
}

/// True while the rollback has work left at this node.
pub fn needs_back(plan: &Plan, name: &NodeName, node: &Progress) -> bool {
    let leaves = matches!(
        node.status,
        progress::Status::Failed { .. }
            | progress::Status::Updated
            | progress::Status::Updating { .. }
            | progress::Status::RollingBack { .. }
    );
    // A node that ran the target before the plan began is where it was.
    let moved = node.permitted || matches!(node.status, progress::Status::Failed { .. });
    plan.takes_back(name) && leaves && moved
}

/// A node of the plan whose host still works, or may work, for it. Once one needs an operator no other is rolled back:
/// then those that failed, or that answered and would be taken again, are given up too.
pub(super) fn in_hand<'a>(state: &'a State, plan: &'a Plan) -> Option<&'a NodeName> {
    let needs_operator =
        |node: &Progress| matches!(node.status, progress::Status::NeedsOperator { .. });
    let broken = plan.nodes.values().any(needs_operator);
    plan.nodes
        .join(&state.nodes)
        .find_map(|(name, progress, node)| {
            let given_up = match progress.status {
                progress::Status::Skipped { .. } | progress::Status::NeedsOperator { .. } => true,
                // Whoever cancels takes it as it is: no host does anything more for it.
                progress::Status::Failed { .. } => broken || plan.cancelling,
                _ => broken && node.answered.is_some(),
            };
            let works = node.slot.as_ref().is_some_and(|slot| slot.plan == plan.id) && !given_up;
            (works || moves(progress, node)).then_some(name)
        })
}

/// Released by an operator, it has no intent any more.
const fn moves(progress: &Progress, node: &Node) -> bool {
    matches!(progress.status, progress::Status::Updating { .. }) && node.intent.is_some()
}

fn names(plan: &Plan, which: impl Fn(&progress::Status) -> bool) -> Vec<String> {
    plan.nodes
        .iter()
        .filter(|(_, node)| which(&node.status))
        .map(|(name, _)| name.to_string())
        .collect()
}
