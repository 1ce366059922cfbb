//! Pauses a plan, so that it disrupts no more nodes. A node in progress is reverted if its host has
//! not been permitted to restart it yet, and finishes otherwise.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::Status;
use serde::{Deserialize, Serialize};

use crate::journal::record::actor_name;
use crate::state_machine::apply::Context;
use crate::state_machine::commands;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{bump_revision, transition_plan};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PausePlan {
    pub plan: PlanId,
}

impl Apply for PausePlan {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> commands::Class {
        commands::Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let id = self.plan;
        let plan = state.plan(id)?;
        let is_paused = matches!(plan.status, Status::Paused { .. });
        if is_paused && !plan.is_paused_for_alarm {
            return Ok(Reply::Unchanged);
        }
        // This deadline is set only while an automatic rollback after a quorum loss is pending.
        let quorum_lost = plan.rollback_notice_until_run_ms.is_some();
        let actor = state.name_of(context.actor);
        let detail = match context.reason {
            Some(reason) => format!("{reason} ({})", actor_name(&actor)),
            None => format!("{} paused the plan", actor_name(&actor)),
        };
        transition_plan(state, context, id, |plan| {
            if !is_paused {
                plan.pause(quorum_lost)?;
            }
            // The pause is now the operator's, so no node is rolled back until the plan resumes.
            plan.is_paused_for_alarm = false;
            plan.detail = Some(detail);
            Ok(())
        })?;
        bump_revision(state, id)
    }
}
