//! Records how far into the journal the leader has sent notifications, so that the next leader
//! continues from there.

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
    /// The receiver that has reached this position. `None` means all receivers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<String>,
}

impl Apply for RecordNotified {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, _context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let cursor = match &self.receiver {
            None => state.head.notified.get_or_insert_default(),
            Some(name) => state
                .head
                .notified_by_receiver
                .entry(name.clone())
                .or_default(),
        };
        if *cursor >= self.position {
            return Ok(Reply::Unchanged);
        }
        *cursor = self.position;
        Ok(Reply::Done)
    }
}
