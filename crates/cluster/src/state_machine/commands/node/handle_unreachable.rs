//! Pauses a plan or skips a node, according to `on_unreachable`, when the node's host has been
//! unreachable for too long.

use aegis_updates_model::base::ids::{Generation, NodeName, PlanId};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::OnUnreachable;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{
    check_not_stale, progress, stale_decision, transition_node, transition_plan,
};

/// Applies only to a plan that is `InProgress`. A plan that is rolling back waits until its
/// rollback deadline instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandleUnreachable {
    pub plan: PlanId,
    pub node: NodeName,
    /// The node's generation when the leader decided.
    #[serde(rename = "after")]
    pub expected_generation: Generation,
}

impl Apply for HandleUnreachable {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (plan, name, expected_generation) = (self.plan, &self.node, self.expected_generation);
        check_not_stale(state, plan, name, expected_generation)?;
        let current_plan = state.plan(plan)?;
        if current_plan.status != Status::InProgress {
            return Err(stale_decision(format!(
                "plan {plan} is {}",
                current_plan.status
            )));
        }
        let status = &progress(state, plan, name)?.status;
        // Only tests whether the node can still be skipped.
        if status.skip(String::new()).is_err() {
            return Err(stale_decision(format!("{name} is {}", status.name())));
        }
        match current_plan.strategy.on_unreachable {
            OnUnreachable::Pause => transition_plan(state, context, plan, |plan| {
                // A pending rollback notice means that quorum was lost.
                plan.pause(plan.rollback_notice_until_run_ms.is_some())?;
                plan.detail = Some(format!("the daemon on {name} was unreachable"));
                Ok(())
            })?,
            OnUnreachable::Skip => {
                let reason = "its host is unreachable".to_owned();
                transition_node(state, context, plan, name, |status| status.skip(reason))?;
            }
        }
        Ok(Reply::Done)
    }
}
