//! Request and response types for state snapshots. A state snapshot is a digest of the
//! operator-managed cluster state, signed by a majority of the members.
//!
//! Each snapshot closes one snapshot epoch, which is its sequence number. While the members compute
//! the digest, the snapshot is `Fenced`: writes to that state are blocked.

use std::collections::BTreeMap;

use aegis_updates_cluster::snapshots;
use aegis_updates_cluster::snapshots::{SnapshotLimits, Status};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::timestamp::rfc3339;

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProposeSnapshot {
    /// The snapshot epoch that this snapshot closes. Defaults to the next one.
    #[serde(default, deserialize_with = "maybe_epoch")]
    pub epoch: Option<u64>,
    /// The expected digest of the cluster state, from `records` in `GET /snapshots`. If omitted,
    /// any state is accepted.
    pub digest: Option<Digest>,
    /// Take a database backup on every node first.
    #[serde(default)]
    pub databases: bool,
    /// Timeouts and a queue limit for this proposal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<SnapshotLimits>,
}

/// Deserializes an epoch, rejecting values above `i64::MAX`. The OpenAPI document declares epochs
/// as `int64`, which is the largest integer that clients in many languages can read back.
pub(crate) fn epoch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    u64::try_from(i64::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// Like `epoch`, for an optional field.
pub(crate) fn maybe_epoch<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<u64>, D::Error> {
    let epoch = Option::<i64>::deserialize(deserializer)?;
    epoch
        .map(u64::try_from)
        .transpose()
        .map_err(D::Error::custom)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Snapshots {
    /// The state snapshots, newest first.
    pub snapshots: Vec<Snapshot>,
    /// The snapshot epoch that the newest committed snapshot closed.
    pub last_epoch: u64,
    pub pending: usize,
    /// The number of voters that must currently approve a snapshot.
    pub approvals_needed: usize,
    /// Whether writes to the cluster state are blocked by a snapshot in progress.
    pub fenced: bool,
    /// The digest of the cluster state at the time of this response.
    pub records: Option<Digest>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StateSnapshotResponse {
    pub snapshot: Snapshot,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Snapshot {
    pub id: SnapshotId,
    pub epoch: u64,
    pub status: SnapshotStatus,
    pub proposer: String,
    pub proposed_at: Option<String>,
    pub ended_at: Option<String>,
    /// The digest that the proposer requires. Null if any state is accepted.
    pub proposed_digest: Option<Digest>,
    /// The digest of the cluster state. Null until the snapshot is committed.
    pub digest: Option<Digest>,
    /// The journal's chain hash at the snapshot, which verifies every earlier record.
    pub chain: Option<Digest>,
    /// The Raft log index at which the members computed the digest.
    pub index: Option<u64>,
    /// The members whose cluster state matches the snapshot.
    pub members: Vec<NodeName>,
    /// The members whose cluster state differs from the snapshot.
    pub differ: Vec<NodeName>,
    /// The nodes that have not reported yet. A node reports when it is reachable again, unless its
    /// daemon stopped between computing the digest and reporting it. In that case the next snapshot
    /// checks it.
    pub missing: Vec<NodeName>,
    /// The name of each requested database backup, by node. Null if the backup has not been taken
    /// yet.
    pub backups: BTreeMap<NodeName, Option<String>>,
    pub detail: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum SnapshotStatus {
    /// Waiting for a plan or the previous snapshot to end.
    Waiting,
    Fenced,
    Committed,
    Aborted,
}

impl Snapshot {
    pub fn from_state(snapshot: &snapshots::StateSnapshot, state: &State) -> Self {
        let (status, index, digest, chain, detail) = match &snapshot.status {
            Status::Waiting { .. } => (SnapshotStatus::Waiting, None, None, None, None),
            Status::Fenced { index, .. } => {
                (SnapshotStatus::Fenced, Some(*index), None, None, None)
            }
            Status::Committed {
                index,
                digest,
                chain,
                ..
            } => {
                let committed = (Some(*index), Some(*digest), Some(*chain));
                (
                    SnapshotStatus::Committed,
                    committed.0,
                    committed.1,
                    committed.2,
                    None,
                )
            }
            Status::Aborted { why } => {
                (SnapshotStatus::Aborted, None, None, None, Some(why.clone()))
            }
        };
        let differ: Vec<NodeName> = snapshot.diverged_members().cloned().collect();
        let members = snapshot.reported_digests.keys();
        // A waiting snapshot needs a node's database backup. Later, it needs the node's digest.
        let is_missing = |name: &&NodeName| match status {
            SnapshotStatus::Waiting => snapshot.awaits_backup_of(name),
            _ => !snapshot.reported_digests.contains_key(*name),
        };
        let missing = state.nodes.keys().filter(is_missing);
        Self {
            id: snapshot.id,
            epoch: snapshot.epoch,
            status,
            proposer: snapshot.proposer.clone(),
            proposed_at: rfc3339(snapshot.proposed_wall_ms),
            ended_at: snapshot.ended_wall_ms.and_then(rfc3339),
            proposed_digest: snapshot.expected,
            digest,
            chain,
            index,
            members: members
                .filter(|name| !differ.contains(name))
                .cloned()
                .collect(),
            differ,
            backups: snapshot.backups.clone(),
            missing: missing.cloned().collect(),
            detail,
        }
    }
}

impl SnapshotStatus {
    /// Returns whether the snapshot has not ended yet.
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Fenced)
    }
}
