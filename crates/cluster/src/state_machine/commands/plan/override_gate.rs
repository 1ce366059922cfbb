//! Disables one safety check for one plan, or enables it again.
//!
//! The checks that protect quorum and database availability cannot be overridden, so an override
//! cannot cause an outage.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::gates::Gate;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{bump_revision, wrong_status};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverrideGate {
    pub plan: PlanId,
    pub gate: Gate,
    /// Enables the check again. A node that is already in progress still finishes.
    #[serde(default)]
    pub withdrawn: bool,
}

impl Apply for OverrideGate {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            plan: id,
            gate,
            withdrawn,
        } = *self;
        if !gate.can_be_overridden() {
            return Err(Refusal::GateNeeded { gate });
        }
        let plan = state.plan(id)?;
        if plan.status.is_final() {
            return Err(wrong_status(id, &plan.status, "have a check overridden"));
        }
        let overridden = &mut state.plan_mut(id)?.overridden;
        let changed = if withdrawn {
            overridden.remove(&gate)
        } else {
            overridden.insert(gate)
        };
        if !changed {
            return Ok(Reply::Unchanged);
        }
        context.facts.push(Fact::GateOverridden {
            plan: id,
            gate,
            withdrawn,
        });
        bump_revision(state, id)
    }
}
