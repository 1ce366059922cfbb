//! Cancels a plan without rolling it back.
//!
//! A node in progress is reverted if its host has not been permitted to restart it yet, and
//! finishes its update otherwise. An active plan is only marked as cancelling here. `settle`, which
//! runs after every command, ends it once no node is in progress.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::{Direction, Status};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{bump_revision, transition_plan, wrong_status};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelPlan {
    pub plan: PlanId,
}

impl Apply for CancelPlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> commands::Class {
        commands::Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let id = self.plan;
        let plan = state.plan(id)?;
        if plan.cancelling || plan.status == Status::Cancelled {
            return Ok(Reply::Unchanged);
        }
        match plan.status {
            Status::Pending => transition_plan(state, context, id, |plan| plan.cancelled())?,
            Status::InProgress
            | Status::Paused {
                direction: Direction::Forward,
                ..
            } => {
                let plan = state.plan_mut(id)?;
                plan.cancelling = true;
                // Stops the countdown to an automatic rollback after a quorum loss.
                plan.rollback_notice_until_run_ms = None;
                context.facts.push(Fact::PlanCancelling { plan: id });
            }
            _ => return Err(wrong_status(id, &plan.status, "be cancelled")),
        }
        bump_revision(state, id)
    }
}
