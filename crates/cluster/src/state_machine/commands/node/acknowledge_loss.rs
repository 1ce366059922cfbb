//! Records that an operator has seen the losses of data on a node, so that `status` stops reporting
//! them. It restores nothing and resumes no plan.

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgeLoss {
    pub node: NodeName,
}

impl Apply for AcknowledgeLoss {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        if state.node(&self.node)?.losses.is_empty() {
            return Ok(Reply::Unchanged);
        }
        let row = state.node_mut(&self.node)?;
        row.lost_in.clear();
        let losses = std::mem::take(&mut row.losses);
        let node = self.node.clone();
        context.facts.push(Fact::LossAcknowledged { node, losses });
        Ok(Reply::Done)
    }
}
