//! Aborts a state snapshot at an operator's request. This lifts its write fence, which blocks
//! changes while the members compute the digest.

use aegis_updates_model::base::ids::SnapshotId;
use serde::{Deserialize, Serialize};

use crate::snapshots::Status;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbortSnapshot {
    pub snapshot: SnapshotId,
}

impl Apply for AbortSnapshot {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let snapshot = state.snapshots.get(&self.snapshot).cloned();
        let snapshot = snapshot.ok_or(Refusal::UnknownSnapshot {
            snapshot: self.snapshot,
        })?;
        if !snapshot.is_open() {
            return Ok(Reply::Unchanged);
        }
        let by = state.name_of(context.actor);
        let why = format!("requested by {by}");
        snapshots::end(state, context, &snapshot, Status::Aborted { why });
        Ok(Reply::Done)
    }
}
