//! Proposes a state snapshot: a digest of the operator-managed state, signed by a majority.
//! `state_machine::snapshots` runs it to completion.
//!
//! Snapshots are numbered by an increasing snapshot epoch. While the members compute the digest, a
//! write fence blocks changes to that state.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use aegis_updates_model::base::limits::{
    DATABASE_BACKUP_MAX, SNAPSHOT_WAIT_MAX, SNAPSHOTS_WAITING_MAX,
};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::snapshots::{SnapshotLimits, StateSnapshot, Status};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots::{approvals_needed, voter_names};
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposeSnapshot {
    /// The snapshot epoch. Defaults to the next one.
    pub epoch: Option<u64>,
    /// If set, the snapshot is aborted unless the state has this digest.
    pub expected: Option<Digest>,
    /// The nodes that must back up their database before the write fence is raised.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub databases: BTreeSet<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<SnapshotLimits>,
    /// The voters that have not reported recently. The leader fills this in if the number of
    /// approvals is configured. Otherwise, committing the entry proves that enough are reachable.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreachable: BTreeSet<NodeName>,
}

impl Apply for ProposeSnapshot {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        self.check_reachable(state)?;
        let proposer = state.name_of(context.actor);
        let id = self.open(state, context, proposer)?;
        Ok(Reply::Snapshot { id })
    }
}

impl ProposeSnapshot {
    /// Rejects a proposal that would block writes until it timed out.
    fn check_reachable(&self, state: &State) -> Result<(), Refusal> {
        let (unreachable, reachable): (Vec<_>, Vec<_>) = voter_names(state)
            .cloned()
            .partition(|name| self.unreachable.contains(name));
        let needed = approvals_needed(state);
        if unreachable.is_empty() || reachable.len() >= needed {
            return Ok(());
        }
        Err(Refusal::SnapshotVotersUnreachable {
            needed,
            reachable: reachable.len(),
            unreachable,
        })
    }

    /// Adds the snapshot in status `Waiting`. Plans and automatic snapshots call this directly.
    pub(crate) fn open(
        &self,
        state: &mut State,
        context: &mut Context<'_>,
        proposer: String,
    ) -> Result<SnapshotId, Refusal> {
        // The epoch must exceed those of all completed and unfinished snapshots.
        let open_epochs = state.snapshots.open().map(|snapshot| snapshot.epoch);
        let open_epochs: Vec<u64> = open_epochs.collect();
        let newest = open_epochs
            .iter()
            .copied()
            .fold(state.head.snapshot_epoch, u64::max);
        let limits = self.limits.unwrap_or_default();
        let limit = SNAPSHOTS_WAITING_MAX.min(limits.max_proposals.unwrap_or(usize::MAX));
        if open_epochs.len() >= limit {
            return Err(Refusal::TooManySnapshots { limit });
        }
        let epoch = self.epoch.unwrap_or_else(|| newest.saturating_add(1));
        if epoch <= newest {
            return Err(Refusal::OldEpoch { epoch, newest });
        }
        let timeout = if self.databases.is_empty() {
            SNAPSHOT_WAIT_MAX
        } else {
            DATABASE_BACKUP_MAX
        };
        let timeout_ms = limits
            .proposal_timeout_ms
            .unwrap_or(u64::MAX)
            .min(timeout.0);
        state.head.snapshots_proposed += 1;
        let snapshot = StateSnapshot {
            id: SnapshotId(state.head.snapshots_proposed),
            epoch,
            proposer,
            identity_epoch: state.head.identity_epoch,
            expected: self.expected,
            proposed_wall_ms: state.head.clock.wall_ms,
            ended_wall_ms: None,
            reported_digests: Default::default(),
            signatures: Default::default(),
            approval_timeout_ms: limits.approval_timeout_ms,
            majority_digest: None,
            backups: self
                .databases
                .iter()
                .map(|node| (node.clone(), None))
                .collect(),
            // If nothing blocks it, `settle` raises the fence in this same entry.
            status: Status::Waiting {
                until_run_ms: state.run_ms().saturating_add(timeout_ms),
            },
        };
        context.facts.push(Fact::SnapshotProposed {
            snapshot: snapshot.id,
            epoch,
            digest: self.expected,
            proposer: snapshot.proposer.clone(),
        });
        let id = snapshot.id;
        state.snapshots.insert(snapshot);
        // The next automatic snapshot is counted from this one.
        state.head.snapshot_identity_epoch = state.head.identity_epoch;
        state.head.plans_at_last_snapshot = state.head.plans_created;
        Ok(id)
    }
}
