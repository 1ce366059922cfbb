//! Lets members delete the journal records that have been exported.
//!
//! The journal is a hash chain, so an export that contains a record's chain hash also contains every
//! earlier record, and no record is deleted without a copy. The hash is kept, and later records
//! remain chained to it.

use aegis_updates_model::base::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::snapshots::{StateSnapshot, Status};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneJournal {
    /// The chain hash of the last record to delete.
    pub chain: Digest,
    /// The log index whose last record has that hash. The state holds no records, so the proposing
    /// member has checked this in its journal. Without it, `chain` must be the hash of a retained
    /// state snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub through: Option<u64>,
}

impl Apply for PruneJournal {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let index_if_matching = |snapshot: &StateSnapshot| match snapshot.status {
            Status::Committed { chain, journal, .. } if chain == self.chain => Some(journal),
            _ => None,
        };
        let through = self
            .through
            .filter(|index| *index <= state.head.journal.last_index)
            .or_else(|| state.snapshots.values().find_map(index_if_matching))
            .ok_or(Refusal::NotExported)?;
        if through <= state.head.journal.pruned {
            return Ok(Reply::Unchanged);
        }
        state.head.journal.pruned = through;
        context.facts.push(Fact::JournalPruned {
            through,
            chain: self.chain,
        });
        Ok(Reply::Done)
    }
}
