//! Records a member's signed digest for a state snapshot, which proves that a majority held the
//! same cluster state.
//!
//! The digest covers the operator-managed state as of the entry that raised the write fence, which
//! blocks changes to that state. `snapshots::settle` completes the snapshot when enough
//! voters report the same digest.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::snapshots::{Signed, Status, statement};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveSnapshot {
    pub snapshot: SnapshotId,
    pub node: NodeName,
    /// The digest that the member computed.
    #[serde(rename = "found")]
    pub digest: Digest,
    /// The member's signature. Required if the cluster state records the member's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Signed>,
}

impl Apply for ApproveSnapshot {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Host(&self.node)
    }

    /// Also accepts a digest after the snapshot has completed, so that a slow member with diverged
    /// state is still detected.
    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        self.check_signature(state)?;
        let snapshot = state.snapshots.get_mut(&self.snapshot);
        let snapshot = snapshot.ok_or(Refusal::UnknownSnapshot {
            snapshot: self.snapshot,
        })?;
        let accepts_digests = matches!(
            snapshot.status,
            Status::Fenced { .. } | Status::Committed { .. }
        );
        if !accepts_digests || snapshot.reported_digests.contains_key(&self.node) {
            return Ok(Reply::Unchanged);
        }
        snapshot
            .reported_digests
            .insert(self.node.clone(), self.digest);
        if let Some(signed) = self.signed.clone().filter(|_| snapshot.blocks_writes()) {
            snapshot.signatures.insert(self.node.clone(), signed);
        }
        if let Status::Committed { digest, .. } = snapshot.status {
            context.facts.push(Fact::SnapshotCompared {
                snapshot: self.snapshot,
                node: self.node.clone(),
                same: digest == self.digest,
            });
        }
        Ok(Reply::Done)
    }
}

impl ApproveSnapshot {
    /// Returns the text that the member must sign, or `None` if the snapshot does not exist.
    pub fn statement(&self, state: &State) -> Option<String> {
        let cluster = &state.head.cluster.as_ref()?.id;
        let epoch = state.snapshots.get(&self.snapshot)?.epoch;
        Some(statement(cluster, self.snapshot, epoch, &self.digest))
    }

    /// Verifies the member's signature. The leader writes every entry, so without this check it
    /// could forge the digests of a majority.
    fn check_signature(&self, state: &State) -> Result<(), Refusal> {
        // The caller rejects an unknown snapshot.
        let Some(statement) = self.statement(state) else {
            return Ok(());
        };
        let known_key = state.node(&self.node)?.key;
        // A signature is optional only for a member without a recorded key.
        let is_valid = self.signed.as_ref().map_or(known_key.is_none(), |signed| {
            let key = Digest::of(signed.key.as_bytes());
            known_key.is_none_or(|known_key| known_key == key) && signed.is_valid_for(&statement)
        });
        if is_valid {
            Ok(())
        } else {
            Err(Refusal::ForeignReport {
                node: self.node.clone(),
            })
        }
    }
}
