//! Applies a loss of quorum to active plans. The Raft quorum is lost if the voters cannot commit,
//! and the database quorum if too many databases are down. See `docs/internals/quorum-loss.md`.

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::{Direction, Plan, Scope, Status};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::OnQuorumLoss;

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::transition_plan;
use crate::journal::fact::Fact;

/// Applies the plan's `on_quorum_loss`: either pauses it, or starts the notice period after which
/// it rolls back.
///
/// A paused plan only records the loss, and a plan that is rolling back continues.
pub(crate) fn handle_quorum_loss(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    cause: String,
) -> Result<(), Refusal> {
    let run_ms = state.run_ms();
    let plan = state.plan(id)?;
    if plan.kind == Kind::Drain {
        // A drain changes no binary, so there is nothing to roll back.
        return Ok(());
    }
    match plan.status {
        // A running plan, unless an earlier loss already started the notice period.
        Status::InProgress if plan.rollback_notice_until_run_ms.is_none() => {
            context.facts.push(Fact::QuorumLost {
                plan: id,
                cause: cause.clone(),
            });
            let detail = format!("quorum was lost ({cause})");
            if rolls_back_after_loss(plan) {
                let plan = state.plan_mut(id)?;
                plan.rollback_notice_until_run_ms =
                    Some(run_ms.saturating_add(plan.strategy.rollback_notice.0));
                plan.detail = Some(detail);
                return Ok(());
            }
            transition_plan(state, context, id, |plan| {
                // `true`: quorum was lost.
                plan.pause(true)?;
                plan.detail = Some(detail);
                Ok(())
            })
        }
        Status::Paused {
            direction: Direction::Forward,
            quorum_lost: false,
        } => {
            context.facts.push(Fact::QuorumLost { plan: id, cause });
            state.plan_mut(id)?.status = Status::Paused {
                direction: Direction::Forward,
                quorum_lost: true,
            };
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Returns whether a loss of quorum rolls a running plan back, instead of pausing it. The plan
/// always pauses if a rollback would discard writes or start an old binary on converted data.
pub(crate) fn rolls_back_after_loss(plan: &Plan) -> bool {
    plan.strategy.on_quorum_loss == OnQuorumLoss::RollbackAll
        && plan.nodes_losing_writes(&Scope::All).is_empty()
        && !plan.past_point_of_no_return
}

/// Treats a gap between commits as a quorum loss if it exceeds the grace period. `gap_description`
/// describes the gap in the stored cause.
///
/// An ordinary leader change is shorter, and must not cause a rollback.
pub(crate) fn check_commit_gap(
    state: &mut State,
    context: &mut Context<'_>,
    gap_ms: u64,
    gap_description: &str,
) -> Result<(), Refusal> {
    let grace = state
        .head
        .cluster
        .as_ref()
        .map(|cluster| cluster.settings.quorum_loss_grace_ms);
    if grace.is_none_or(|grace| gap_ms <= grace) {
        return Ok(());
    }
    for plan in state.active_plan_ids() {
        let cause = format!("{gap_description} for {}", format_duration(gap_ms));
        handle_quorum_loss(state, context, plan, cause)?;
    }
    Ok(())
}
