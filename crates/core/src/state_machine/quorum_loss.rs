//! A loss of quorum, by whichever sign, starts the notice or pauses, as the strategy says.

use super::apply::Context;
use super::edges::move_plan;
use super::refusal::Refusal;
use super::state::State;
use crate::base::duration::told;
use crate::base::ids::PlanId;
use crate::journal::fact::Fact;
use crate::plans::plan::{Direction, Scope, Status};
use crate::plans::spec::Kind;
use crate::plans::strategy::OnQuorumLoss;

/// Starts the notice, or pauses, as the strategy says; a paused plan remembers it; a rollback goes on.
pub fn quorum_was_lost(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    cause: String,
) -> Result<(), Refusal> {
    let (run_ms, text) = (state.run_ms(), state.stored_text());
    let plan = state.plan(id)?;
    if plan.kind == Kind::Drain {
        // It has changed nothing that could be to blame.
        return Ok(());
    }
    match plan.status {
        Status::InProgress if plan.notice_until_run_ms.is_none() => {
            context.facts.push(Fact::QuorumLost {
                plan: id,
                cause: cause.clone(),
            });
            let costs_writes = !plan.written_since(&Scope::All).is_empty();
            match plan.strategy.on_quorum_loss {
                OnQuorumLoss::RollbackAll if !costs_writes && !plan.past_no_return => {
                    let plan = state.plan_mut(id)?;
                    plan.notice_until_run_ms =
                        Some(run_ms.saturating_add(plan.strategy.rollback_notice.0));
                    plan.detail = Some(text.rollback_notice(cause));
                    Ok(())
                }
                OnQuorumLoss::RollbackAll | OnQuorumLoss::Pause => {
                    move_plan(state, context, id, |plan| {
                        plan.pause(true)?;
                        plan.detail = Some(format!("quorum was lost ({cause})"));
                        Ok(())
                    })
                }
            }
        }
        Status::Paused {
            of: Direction::Forward,
            quorum_lost: false,
        } => {
            context.facts.push(Fact::QuorumLost { plan: id, cause });
            state.plan_mut(id)?.status = Status::Paused {
                of: Direction::Forward,
                quorum_lost: true,
            };
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Longer than the grace without an entry, while ticks were due, was a loss of quorum; a mere change of leader is
/// shorter.
pub fn judge_gap(
    state: &mut State,
    context: &mut Context<'_>,
    gap_ms: u64,
    what: &str,
) -> Result<(), Refusal> {
    let grace = state
        .head
        .cluster
        .as_ref()
        .map(|cluster| cluster.settings.quorum_loss_grace_ms);
    if grace.is_none_or(|grace| gap_ms <= grace) {
        return Ok(());
    }
    for plan in state.live_plan_ids() {
        let cause = format!("voters had no quorum: {what} for {}", told(gap_ms));
        quorum_was_lost(state, context, plan, cause)?;
    }
    Ok(())
}
