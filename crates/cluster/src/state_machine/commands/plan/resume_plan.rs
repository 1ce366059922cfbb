//! Resumes a paused plan, either in its previous direction or as a rollback.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::{Direction, Status};
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{
    begin_manual_rollback, bump_revision, transition_plan, wrong_status,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumePlan {
    pub plan: PlanId,
    /// Required after a quorum loss, because only an operator can tell whether it is safe to
    /// continue.
    pub direction: Option<Direction>,
}

impl Apply for ResumePlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            plan: id,
            direction,
        } = *self;
        let run_ms = state.run_ms();
        let plan = state.plan(id)?;
        let Status::Paused {
            direction: paused_direction,
            quorum_lost,
        } = plan.status
        else {
            // The plan is not paused. Resuming a running plan is a no-op.
            if plan.status.is_active() && direction.is_none() {
                return Ok(Reply::Unchanged);
            }
            return Err(wrong_status(id, &plan.status, "be resumed"));
        };
        if quorum_lost && direction.is_none() && plan.can_roll_back() {
            return Err(Refusal::DirectionNeeded { plan: id });
        }
        // Compare the direction before the pause with the requested one. `Back` is a rollback.
        match (paused_direction, direction.unwrap_or(paused_direction)) {
            (Direction::Back, Direction::Forward) => {
                return Err(wrong_status(
                    id,
                    &plan.status,
                    "be resumed forward once its rollback has started",
                ));
            }
            (Direction::Forward, Direction::Back) => {
                if !plan.can_roll_back() {
                    return Err(wrong_status(id, &plan.status, "be rolled back"));
                }
                begin_manual_rollback(state, context, id)?;
            }
            (_, direction) => transition_plan(state, context, id, |plan| {
                plan.resume(direction)?;
                plan.detail = None;
                // Restart the rollback deadline, so that the pause does not count against it.
                if let Some(cause) = &mut plan.rollback {
                    cause.since_run_ms = run_ms;
                }
                Ok(())
            })?,
        }
        bump_revision(state, id)
    }
}
