//! Handles hosts that an operator has marked down.
//!
//! While such a host is unreachable, rollbacks continue without it. When it returns, it keeps its
//! node out of rotation until the leader removes the mark, because it may have missed an update or
//! a rollback.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress::{self, Progress};

use crate::state_machine::commands::{Command, MarkNodeUp, RetryNode, SkipNode};
use crate::state_machine::settle::needs_rollback;
use crate::state_machine::state::State;

/// Removes the mark of a node that is back on a current release, or skips an absent node that a
/// rollback would wait for.
pub(crate) fn next(state: &State, view: &ClusterView) -> Option<Command> {
    let mut marked = state.nodes.values().filter(|it| it.marked_down.is_some());
    marked.find_map(|node| {
        let host = view.hosts.get(&node.name)?;
        match host.fresh_sample() {
            Some(sample) => {
                let is_current = sample.healthy && is_current(state, node, sample.digest?);
                if !is_current {
                    return retry_in_rollback(state, node);
                }
                let node = node.name.clone();
                Some(MarkNodeUp { node }.into())
            }
            // A new leader has no samples yet.
            None if host.unreachable_for > HEALTH_AGE_MAX => skip_in_rollback(state, node),
            None => None,
        }
    })
}

fn skip_in_rollback(state: &State, node: &Node) -> Option<Command> {
    let plan = state.active_plan_of(&node.name)?;
    let progress = plan.nodes.get(&node.name)?;
    let is_unfinished = |progress: &Progress| {
        matches!(
            progress.status,
            progress::Status::Pending
                | progress::Status::Staging
                | progress::Status::Staged
                | progress::Status::Updating { .. }
        )
    };
    let is_awaited = match plan.status {
        // The other nodes do not wait for this one, except in a hard fork. Skip it last, because
        // they may need it back in service before they can be stopped.
        Status::RollingBack => {
            let remaining = plan.nodes.join(&state.nodes);
            let mut remaining = remaining.filter(|(name, it, _)| needs_rollback(plan, name, it));
            let is_last = remaining.all(|(_, _, other)| other.marked_down.is_some());
            needs_rollback(plan, &node.name, progress) && (is_last || plan.strategy.hard_fork)
        }
        _ => plan.is_running_rollback_plan() && is_unfinished(progress),
    };
    let (plan, node) = (plan.id, node.name.clone());
    is_awaited.then(|| SkipNode { plan, node }.into())
}

/// Includes a node again that returns while the rollback plan that skipped it is still running.
fn retry_in_rollback(state: &State, node: &Node) -> Option<Command> {
    let plan = state.active_plan_of(&node.name)?;
    let is_skipped = plan.nodes.get(&node.name)?.is_skipped_while_down;
    let is_due = is_skipped && plan.is_running_rollback_plan() && !node.is_past_commit_point();
    let (plan, node) = (plan.id, node.name.clone());
    is_due.then(|| RetryNode { plan, node }.into())
}

/// Returns whether `node` may serve with the binary `digest`: another node runs it or the node's
/// plan installs it, and no rollback is withdrawing it.
fn is_current(state: &State, node: &Node, digest: Digest) -> bool {
    let is_withdrawn = state
        .active_plans()
        .any(|plan| withdrawn_release(state, plan) == Some(digest));
    let target = state
        .active_plan_of(&node.name)
        .and_then(|plan| plan.target_of(&node.name));
    let is_shared =
        |other: &Node| other.marked_down.is_none() && other.running_digest() == Some(digest);
    let is_wanted =
        target.is_some_and(|target| target.digest == digest) || state.nodes.values().any(is_shared);
    is_wanted && !is_withdrawn
}

/// Returns the release that `plan` is rolling back, if it is a rollback.
fn withdrawn_release(state: &State, plan: &Plan) -> Option<Digest> {
    let update = match (&plan.status, plan.rolls_back) {
        (_, Some(update)) => state.plans.get(&update)?,
        (Status::RollingBack, _) => plan,
        (Status::Paused { direction, .. }, _) if *direction == Direction::Back => plan,
        _ => return None,
    };
    update.release.as_ref().map(|release| release.sha256)
}
