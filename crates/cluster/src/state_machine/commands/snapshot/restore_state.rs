//! Restores a cluster-state backup into a new cluster: the settings, tokens, scopes, trusted
//! repository, and the quarantined and attempted releases of the cluster that was lost.
//!
//! The new cluster must not have plans, state snapshots or a trusted repository of its own.

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::base64::Base64;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::submission::RequestKey;
use crate::state_machine::{idempotency, managed_state};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreState {
    /// The ID of the cluster that wrote the backup.
    pub cluster: String,
    /// The sequence number of the state snapshot, a majority-signed digest, that certifies the
    /// rows.
    pub epoch: u64,
    /// The backup's rows, as stored key and encoded value.
    pub rows: Vec<(String, Base64)>,
}

impl RestoreState {
    /// Returns the result of a restore at `wall_ms`, if `state` determines it without the rows.
    pub fn known_result(
        state: &State,
        actor: &Principal,
        request: Option<&RequestKey>,
        wall_ms: u64,
    ) -> Option<Result<Reply, Refusal>> {
        let stored = request.and_then(|it| idempotency::stored_result(state, actor, it, wall_ms));
        stored.or_else(|| has_history(state).then_some(Err(Refusal::NotNew)))
    }
}

fn has_history(state: &State) -> bool {
    state.head.plans_created > 0
        || state.head.snapshots_proposed > 0
        || !state.repositories.is_empty()
}

impl Apply for RestoreState {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        if has_history(state) {
            return Err(Refusal::NotNew);
        }
        let to_stored_row =
            |(key, value): &(String, Base64)| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
        let rows: Vec<_> = self.rows.iter().map(to_stored_row).collect();
        let lifted = managed_state::import(state, &rows).map_err(|error| Refusal::NoRecords {
            why: error.to_string(),
        })?;
        state.head.snapshot_epoch = self.epoch;
        context.facts.push(Fact::RecordsRestored {
            cluster: self.cluster.clone(),
            epoch: self.epoch,
        });
        context.record_lifted(lifted);
        Ok(Reply::Done)
    }
}
