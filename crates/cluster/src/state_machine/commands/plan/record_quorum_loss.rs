//! Records a loss of the database quorum: too many databases have been down for longer than the
//! grace period. `quorum_loss` decides the effect on the plan.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::quorum_loss::handle_quorum_loss;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::stale_decision;

/// The leader proposes this from its health samples. `Tick` and `OpenTerm` detect a loss of the
/// Raft quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordQuorumLoss {
    pub plan: PlanId,
    /// The nodes whose databases are down.
    #[serde(rename = "lost")]
    pub down_nodes: Vec<NodeName>,
}

impl Apply for RecordQuorumLoss {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (plan, down_nodes) = (self.plan, &self.down_nodes);
        let current_plan = state.plan(plan)?;
        // A rollback notice is pending if an earlier loss already scheduled a rollback.
        if !current_plan.status.is_active() || current_plan.rollback_notice_until_run_ms.is_some() {
            return Err(stale_decision(format!(
                "plan {plan} is {}",
                current_plan.status
            )));
        }
        let names: Vec<&str> = down_nodes.iter().map(NodeName::as_str).collect();
        let cause = format!("databases unavailable: {}", format_names(&names));
        handle_quorum_loss(state, context, plan, cause)?;
        Ok(Reply::Done)
    }
}
