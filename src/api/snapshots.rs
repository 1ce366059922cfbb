//! Maintenance snapshots.

use std::collections::BTreeMap;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::when::rfc3339;
use crate::base::digest::Digest;
use crate::base::ids::{NodeName, SnapshotId};
use crate::machine::state::State;
use crate::snapshots::{self, Status};

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProposeSnapshot {
    /// Which ends with it; absent: the next.
    #[serde(default, deserialize_with = "maybe_epoch")]
    pub epoch: Option<u64>,
    /// What the records must be, as `records` said; absent: whatever they are.
    pub digest: Option<Digest>,
    /// Every node's database makes a backup of its own first.
    #[serde(default)]
    pub databases: bool,
}

/// As the API's document has them, `int64`: what many languages' programs can read back.
pub(crate) fn epoch<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    u64::try_from(i64::deserialize(from)?).map_err(D::Error::custom)
}

pub(crate) fn maybe_epoch<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    let epoch = Option::<i64>::deserialize(from)?;
    epoch
        .map(u64::try_from)
        .transpose()
        .map_err(D::Error::custom)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Snapshots {
    /// The newest first.
    pub snapshots: Vec<Snapshot>,
    /// That ended with the newest that was taken.
    pub last_epoch: u64,
    pub pending: usize,
    /// Nobody changes a record at this moment.
    pub fenced: bool,
    /// Digest of the records as this answer knows them.
    pub records: Option<Digest>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShownSnapshot {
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
    /// Of the records; null until a majority has found the same.
    pub digest: Option<Digest>,
    /// Of the journal up to there: with it every earlier record is proven.
    pub chain: Option<Digest>,
    /// The log's entry at which the members looked.
    pub index: Option<u64>,
    /// Members that hold these records.
    pub members: Vec<NodeName>,
    /// Members that hold others.
    pub differ: Vec<NodeName>,
    /// Nodes whose members have not said anything yet. They do when they are back, unless their daemon ended
    /// between looking and saying: the next snapshot compares those.
    pub missing: Vec<NodeName>,
    /// What each database that was asked calls its backup; null: it has made none yet.
    #[serde(default)]
    pub backups: BTreeMap<NodeName, Option<String>>,
    pub detail: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum SnapshotStatus {
    /// For the end of a plan, or of the snapshot before it.
    Waiting,
    Fenced,
    Committed,
    Aborted,
}

impl Snapshot {
    pub fn of(snapshot: &snapshots::Snapshot, state: &State) -> Self {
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
                let proof = (Some(*index), Some(*digest), Some(*chain));
                (SnapshotStatus::Committed, proof.0, proof.1, proof.2, None)
            }
            Status::Aborted { why } => {
                (SnapshotStatus::Aborted, None, None, None, Some(why.clone()))
            }
        };
        let differ: Vec<NodeName> = snapshot.differ().cloned().collect();
        let members = snapshot.found.keys();
        let is_missing = |name: &&NodeName| match status {
            SnapshotStatus::Waiting => snapshot.awaits_backup_of(name),
            _ => !snapshot.found.contains_key(*name),
        };
        let missing = state.nodes.keys().filter(is_missing);
        Self {
            id: snapshot.id,
            epoch: snapshot.epoch,
            status,
            proposer: snapshot.proposer.clone(),
            proposed_at: rfc3339(snapshot.proposed_wall_ms),
            ended_at: snapshot.ended_wall_ms.and_then(rfc3339),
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
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Waiting | Self::Fenced)
    }
}
