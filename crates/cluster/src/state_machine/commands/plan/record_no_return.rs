//! Records that the database no longer accepts the version that an update replaced. From then on,
//! the plan is treated like an irreversible one that is past its point of no return.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::plan::Plan;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::stale_decision;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordNoReturn {
    pub plan: PlanId,
    /// The node whose database reported it.
    pub node: NodeName,
}

impl RecordNoReturn {
    /// A rollback in progress must end first, which it does when a host refuses it.
    pub(crate) fn applies_to(plan: &Plan) -> bool {
        plan.is_update()
            && !plan.past_point_of_no_return
            && (plan.status.is_final() || plan.rollback.is_none())
    }
}

impl Apply for RecordNoReturn {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (plan, node) = (self.plan, self.node.clone());
        if !Self::applies_to(state.plan(plan)?) {
            return Err(stale_decision(format!("plan {plan} has changed")));
        }
        state.plan_mut(plan)?.past_point_of_no_return = true;
        context.facts.push(Fact::NoReturn { plan, node });
        Ok(Reply::Done)
    }
}
