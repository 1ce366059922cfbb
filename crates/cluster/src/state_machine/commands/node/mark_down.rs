//! Marks a host as down until further notice, and removes that mark.
//!
//! The mark frees the node's slot and relaxes no safety check. `decision::down_hosts` decides what
//! follows from it.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::node::MarkedDown;
use serde::{Deserialize, Serialize};

use super::release_slot::release;
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkNodeDown {
    pub node: NodeName,
    /// Whether the leader saw the host within the last `RECONNECT_GRACE`.
    pub is_reachable: bool,
}

impl Apply for MarkNodeDown {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let name = &self.node;
        let node = state.node(name)?;
        if self.is_reachable {
            return Err(Refusal::HostUp { node: name.clone() });
        }
        // A marked node holds a slot if its host returned and failed again during an update.
        if node.marked_down.is_some() && node.slot.is_none() {
            return Ok(Reply::Unchanged);
        }
        let reason = context.reason.unwrap_or_default().to_owned();
        context.facts.push(Fact::NodeMarkedDown {
            node: name.clone(),
            reason: reason.clone(),
        });
        let by = state.name_of(context.actor);
        state.node_mut(name)?.marked_down = Some(MarkedDown { by, reason });
        release(state, context, name)?;
        Ok(Reply::Done)
    }
}

/// Proposed by the leader once the node runs a current release, or earlier by an operator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkNodeUp {
    pub node: NodeName,
}

impl Apply for MarkNodeUp {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let node = self.node.clone();
        if state.node(&node)?.marked_down.is_none() {
            return Ok(Reply::Unchanged);
        }
        state.node_mut(&node)?.marked_down = None;
        context.facts.push(Fact::NodeMarkedUp { node });
        Ok(Reply::Done)
    }
}
