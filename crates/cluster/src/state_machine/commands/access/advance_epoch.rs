//! Starts a new identity epoch at an operator's request.
//!
//! The identity epoch is a counter that normally advances when the members, administrators or
//! trusted repository change. Advancing it aborts unfinished state snapshots. It also invalidates
//! plans that have not disrupted a node yet, if they are irreversible or are hard forks.

use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceEpoch {
    /// The epoch to end. Naming it makes the command idempotent.
    pub from: u64,
}

impl Apply for AdvanceEpoch {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        if state.head.identity_epoch != self.from {
            return Ok(Reply::Unchanged);
        }
        state.head.identity_epoch += 1;
        let epoch = state.head.identity_epoch;
        context.facts.push(Fact::EpochAdvanced { epoch });
        Ok(Reply::Done)
    }
}
