//! Withdraws a grant before the node's commit point, which is the permit to restart it.
//!
//! After that point the binary may have been swapped, so a revert could report the node as
//! unchanged when it is not. Only a rollback undoes the update then. An intent is the node's
//! desired state, and its generation is its version.

use aegis_updates_model::base::ids::{Generation, NodeName};
use aegis_updates_model::fleet::intent::{Goal, Intent};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::stale_decision;

/// Gives the node a `Revert` intent: its host restores the running binary to the install path and
/// returns the node to rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevertNode {
    pub node: NodeName,
    /// The node's generation when the leader decided.
    #[serde(rename = "after")]
    pub expected_generation: Generation,
}

impl Apply for RevertNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (name, expected_generation) = (&self.node, self.expected_generation);
        let node = state.node(name)?;
        if node.generation != expected_generation {
            return Err(stale_decision(format!(
                "{name} is at generation {}",
                node.generation
            )));
        }
        if node.is_past_commit_point() {
            return Err(stale_decision(format!(
                "{name} already has a restart permit"
            )));
        }
        let Some(intent) = node
            .intent
            .clone()
            .filter(|intent| intent.goal.disrupts() && node.result.is_none())
        else {
            return Err(stale_decision(format!(
                "{name} has no action in progress to revert"
            )));
        };
        let node = state.node_mut(name)?;
        node.generation = node.generation.next();
        node.result = None;
        node.intent = Some(Intent {
            generation: node.generation,
            goal: Goal::Revert,
            grant: None,
            ..intent
        });
        context.facts.push(Fact::Reverted {
            node: name.clone(),
            generation: node.generation,
        });
        Ok(Reply::Done)
    }
}
