//! Accepts drift, which is a change made to a node outside aegis-updates. From then on the host may
//! start the installed binary, although no plan verified it.

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClearDrift {
    pub node: NodeName,
}

impl Apply for ClearDrift {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let name = &self.node;
        let node = state.node(name)?;
        let installed = node.database.installed;
        // The installed binary needs accepting only if it differs from the running one (`digest`).
        let digest_to_accept = installed.filter(|_| installed != node.database.digest);
        if node.drift.is_none() && digest_to_accept == node.accepted_digest {
            return Ok(Reply::Unchanged);
        }
        let node = state.node_mut(name)?;
        node.drift = None;
        node.accepted_digest = digest_to_accept;
        context
            .facts
            .push(Fact::DriftCleared { node: name.clone() });
        Ok(Reply::Done)
    }
}
