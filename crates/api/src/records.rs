//! Request and response types for backing up the operator-managed cluster state, such as tokens,
//! scopes and settings, and restoring it into a new cluster.
//!
//! The API calls this state `records`. It is unrelated to journal records. A state snapshot is a
//! digest of this state that a majority of the members signed, and `epoch` is the snapshot epoch,
//! which numbers those snapshots.

use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::SnapshotId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

// A backup of the state. `at` is the time of the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Records {
    pub cluster: String,
    pub at: Option<String>,
    /// The newest state snapshot, if it matches this cluster state exactly.
    pub snapshot: Option<SnapshotId>,
    pub epoch: u64,
    pub rows: Vec<Row>,
}

/// One row of the cluster state in its stored format, which later releases can also read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Row {
    pub key: String,
    pub value: Base64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The ID of the cluster that the backup was taken from.
    pub cluster: String,
    #[serde(deserialize_with = "super::snapshots::epoch")]
    pub epoch: u64,
    pub rows: Vec<Row>,
}

impl Records {
    /// Computes the digest of the rows, for comparison with a state snapshot's digest.
    pub fn digest(&self) -> Digest {
        let rows = self.rows.iter();
        let rows = rows.map(|row| (row.key.clone().into_bytes(), row.value.as_bytes().to_vec()));
        aegis_updates_cluster::state_machine::persistence::digest_of(rows.collect())
    }
}
