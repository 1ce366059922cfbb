//! Nobody hears a host while a plan has work for its node, or it is heard again: who looks back at an outage, or at a
//! hard fork, reads when who was apart from whom.

use serde::{Deserialize, Serialize};

use crate::base::failure::Class;
use crate::base::ids::{NodeName, PlanId};
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::edges::progress;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoteCutOff {
    pub plan: PlanId,
    pub node: NodeName,
    pub is_heard: bool,
}

impl Apply for NoteCutOff {
    fn who(&self) -> Who<'_> {
        Who::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (plan, node, run_ms) = (self.plan, self.node.clone(), state.run_ms());
        let since = progress(state, plan, &node)?.cut_off_since_run_ms;
        let class = match state.plan(plan)?.strategy.hard_fork {
            true => Class::PartitionRequired,
            false => Class::Unreachable,
        };
        let fact = match (since, self.is_heard) {
            (None, false) => Fact::CutOff { plan, node, class },
            (Some(since), true) => Fact::HeardAgain {
                plan,
                node,
                after_ms: run_ms.saturating_sub(since),
            },
            _ => return Ok(Reply::Unchanged),
        };
        context.facts.push(fact);
        if let Some(progress) = state.plan_mut(plan)?.nodes.get_mut(&self.node) {
            progress.cut_off_since_run_ms = (!self.is_heard).then_some(run_ms);
        }
        Ok(Reply::Done)
    }
}
