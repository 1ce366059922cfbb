//! Records how far into the journal (the audit log) the leader has sent notifications, so that the
//! next leader continues from there.

use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordNotified {
    /// The log index, and the ordinal of the record within that entry.
    #[serde(rename = "place")]
    pub position: (u64, u32),
}

impl Apply for RecordNotified {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, _context: &mut Context<'_>) -> Result<Reply, Refusal> {
        if state.head.notified >= Some(self.position) {
            return Ok(Reply::Unchanged);
        }
        state.head.notified = Some(self.position);
        Ok(Reply::Done)
    }
}
