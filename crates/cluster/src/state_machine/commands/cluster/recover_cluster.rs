//! The first command after recovery from a single surviving member.
//!
//! It starts a new incarnation of the cluster. Generations of that incarnation are newer than any
//! that the lost members may have issued, so hosts do not reject them as stale.

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoverCluster {
    /// The surviving node.
    pub node: NodeName,
    pub incarnation: u64,
}

impl Apply for RecoverCluster {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Host(&self.node)
    }

    fn is_forwardable(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let cluster = state.head.cluster.as_mut().ok_or(Refusal::NotFormed)?;
        if cluster.incarnation >= self.incarnation {
            return Ok(Reply::Unchanged);
        }
        cluster.incarnation = self.incarnation;
        context.facts.push(Fact::ClusterRecovered {
            node: self.node.clone(),
            incarnation: self.incarnation,
        });
        Ok(Reply::Done)
    }
}
