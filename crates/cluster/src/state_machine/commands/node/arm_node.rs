//! Arms a node, which allows plans to update it. A node whose existing database was adopted is
//! observe-only until then: its host only monitors the database.

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArmNode {
    pub node: NodeName,
}

impl Apply for ArmNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let name = &self.node;
        if !state.node(name)?.observe_only {
            return Ok(Reply::Unchanged);
        }
        state.node_mut(name)?.observe_only = false;
        context.facts.push(Fact::NodeArmed { node: name.clone() });
        Ok(Reply::Done)
    }
}
