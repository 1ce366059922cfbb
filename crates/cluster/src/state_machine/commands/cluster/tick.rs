//! The leader's periodic entry. It advances the replicated clocks, detects a loss of quorum, and
//! enforces the plan deadlines that depend only on run time (`run_ms`). That clock nearly stops
//! while the cluster has no quorum.
//!
//! The rollback notice is the delay between a quorum loss and the automatic rollback. A hold is an
//! operator's temporary stop on updates. A node holds a slot while a plan may have it out of
//! service.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::plan::{Plan, RollbackCause, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::hold_gates;
use crate::state_machine::quorum_loss::check_commit_gap;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{begin_automatic_rollback, pause_plan, transition_plan};

/// Committed every second while a deadline is pending, and every minute otherwise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    /// How long this leader's previous tick took to commit. A delay longer than the grace period is
    /// a quorum loss.
    pub previous_ms: u64,
}

impl Tick {
    /// Builds the tick that follows one that took `previous_ms` to commit.
    pub const fn after(previous_ms: u64) -> Self {
        Self { previous_ms }
    }
}

impl Apply for Tick {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        check_commit_gap(
            state,
            context,
            self.previous_ms,
            "an entry was not committed",
        )?;
        let run_ms = state.run_ms();
        let active_plans: Vec<Plan> = state.active_plans().cloned().collect();
        for plan in active_plans {
            enforce_deadlines(state, context, &plan, run_ms)?;
        }
        Ok(Reply::Done)
    }
}

/// Enforces an active plan's rollback notice, cancellation timeout, progress deadline and rollback
/// deadline.
fn enforce_deadlines(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
    run_ms: u64,
) -> Result<(), Refusal> {
    let id = plan.id;
    // The rollback notice has run out, so roll back all nodes.
    if plan
        .rollback_notice_until_run_ms
        .is_some_and(|until| run_ms >= until)
    {
        let cause = RollbackCause::all_nodes(Class::QuorumLost, run_ms);
        let why = plan.detail.clone().unwrap_or_default();
        return begin_automatic_rollback(state, context, id, cause, why);
    }
    // A cancellation waits for the nodes in progress, but no longer than `rollback_deadline`.
    if plan.cancelling {
        if run_ms.saturating_sub(plan.progressed_run_ms) > plan.strategy.rollback_deadline.0 {
            let detail = "cancelled; a host with an update in progress did not respond".to_owned();
            return transition_plan(state, context, id, |plan| {
                plan.detail = Some(detail);
                plan.cancelled()
            });
        }
        return Ok(());
    }
    match plan.status {
        // A drain lasts as long as the operator requested, so the progress deadline does not apply.
        Status::InProgress if plan.nodes.values().any(Progress::is_drained) => Ok(()),
        // Waiting for a hold or a window does not count against the progress deadline.
        Status::InProgress if hold_gates::check_hold_and_window(state, plan).is_err() => {
            state.plan_mut(id)?.progressed_run_ms = run_ms;
            Ok(())
        }
        Status::InProgress => {
            if run_ms.saturating_sub(plan.progressed_run_ms) > plan.strategy.progress_deadline.0 {
                let why = "no node made progress within progress_deadline".to_owned();
                return pause_plan(state, context, id, why);
            }
            Ok(())
        }
        Status::RollingBack => enforce_rollback_deadline(state, context, plan, id, run_ms),
        _ => Ok(()),
    }
}

/// Fails a plan whose rollback has exceeded `rollback_deadline`, and names the nodes that were not
/// rolled back.
fn enforce_rollback_deadline(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
    id: PlanId,
    run_ms: u64,
) -> Result<(), Refusal> {
    let since = plan
        .rollback
        .as_ref()
        .map_or(run_ms, |cause| cause.since_run_ms);
    if run_ms.saturating_sub(since) <= plan.strategy.rollback_deadline.0 {
        return Ok(());
    }
    let is_done = |status: &progress::Status| {
        matches!(
            status,
            progress::Status::RolledBack | progress::Status::Skipped { .. }
        )
    };
    let remaining: Vec<String> = plan
        .nodes
        .iter()
        .filter(|(name, node)| {
            // A node whose host never had permission to disrupt it (`permitted`) is unchanged.
            let is_on_old_binary = !node.permitted || is_done(&node.status);
            let holds_slot = state
                .nodes
                .get(*name)
                .is_some_and(|node| node.slot.is_some());
            plan.rolls_back(name) && (!is_on_old_binary || holds_slot)
        })
        .map(|(name, _)| name.to_string())
        .collect();
    transition_plan(state, context, id, |plan| {
        plan.fail(format!(
            "rollback_deadline passed; not rolled back: {}",
            format_names(&remaining)
        ))
    })
}
