//! Records that a node has begun to fail outside a plan, or has recovered.
//!
//! The journal facts become notifications. The state lists the failing nodes, so that a new leader
//! repeats no notification, and reports the recovery of a node whose failure its predecessor reported.

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::journal::node_trouble::NodeTrouble;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordTrouble {
    pub node: NodeName,
    /// `None` if the node has recovered, or has been removed.
    pub trouble: Option<NodeTrouble>,
}

impl Apply for RecordTrouble {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let node = self.node.clone();
        let is_member = state.nodes.contains_key(&node);
        let failing = &mut state.head.failing_nodes;
        match self.trouble {
            Some(trouble) if is_member && failing.insert(node.clone()) => {
                context.facts.push(Fact::NodeFailing { node, trouble });
            }
            None if failing.remove(&node) => {
                // A removed node has not recovered.
                if is_member {
                    context.facts.push(Fact::NodeRecovered { node });
                }
            }
            Some(_) | None => return Ok(Reply::Unchanged),
        }
        Ok(Reply::Done)
    }
}
