//! Lets members delete the journal records that have been exported.
//!
//! The journal is a hash chain. The export must contain the chain hash at which a state snapshot
//! completed. This proves that the export is complete, so no record is deleted without a copy. The
//! hash is kept, and later records remain chained to it.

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
    /// The chain hash of the exported record at which a state snapshot completed.
    pub chain: Digest,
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
        let through = state.snapshots.values().find_map(index_if_matching);
        let through = through.ok_or(Refusal::NotExported)?;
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
