//! Maintenance snapshots: what the cluster's records were at one place of its log. A majority of the members found the
//! same digest there, each for itself. (Raft's own are called images.)

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::base64::Base64;
use crate::base::digest::Digest;
use crate::base::ids::{NodeName, SnapshotId};
use crate::releases::certificate::is_by;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    pub id: SnapshotId,
    /// Which ends with it. They grow.
    pub epoch: u64,
    pub proposer: String,
    /// In which it was proposed; it does not outlive it.
    #[serde(default)]
    pub identity_epoch: u64,
    /// What the records must be; `None`: whatever they are.
    pub expected: Option<Digest>,
    pub proposed_wall_ms: u64,
    pub ended_wall_ms: Option<u64>,
    /// What the members found.
    pub found: BTreeMap<NodeName, Digest>,
    /// Of those who answered behind the fence. They go into the journal when it ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<NodeName, Signed>,
    pub status: Status,
    /// Nodes whose databases make a backup first, and what each called it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<NodeName, Option<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// For the end of a plan, or of the snapshot before it.
    Waiting {
        until_run_ms: u64,
    },
    /// Nobody changes a record until it ends, and the members look at them as they were at this entry.
    Fenced {
        index: u64,
        until_run_ms: u64,
    },
    Committed {
        index: u64,
        digest: Digest,
        /// The journal's last hash at its end: with it every record before is proven.
        chain: Digest,
        /// The entry of that last record.
        #[serde(default)]
        journal: u64,
    },
    Aborted {
        why: String,
    },
}

/// A member's signature of a [`statement`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// X.509 `SubjectPublicKeyInfo`, DER. Its SHA-256 is what the member is known by since it joined.
    pub key: Base64,
    pub signature: Base64,
}

impl Signed {
    pub fn is_of(&self, statement: &str) -> bool {
        let Self { key, signature } = self;
        is_by(key.as_bytes(), statement.as_bytes(), signature.as_bytes())
    }
}

/// What a member signs.
pub fn statement(cluster: &str, snapshot: SnapshotId, epoch: u64, records: &Digest) -> String {
    format!(
        "aegis-updates: I hold these records\ncluster {cluster}\nsnapshot {snapshot}\nepoch {epoch}\nsha256 {records}\n"
    )
}

impl Snapshot {
    pub const fn is_open(&self) -> bool {
        matches!(self.status, Status::Waiting { .. } | Status::Fenced { .. })
    }

    pub const fn is_fenced(&self) -> bool {
        matches!(self.status, Status::Fenced { .. })
    }

    pub fn without_backup(&self) -> impl Iterator<Item = &NodeName> {
        let missing = self.backups.iter().filter(|(_, backup)| backup.is_none());
        missing.map(|(node, _)| node)
    }

    pub fn awaits_backup_of(&self, node: &NodeName) -> bool {
        self.is_open() && self.backups.get(node) == Some(&None)
    }

    /// Members that hold other records than the majority does.
    pub fn differ(&self) -> impl Iterator<Item = &NodeName> {
        let digest = match &self.status {
            Status::Committed { digest, .. } => Some(digest),
            _ => None,
        };
        let differs = move |found: &Digest| digest.is_some_and(|digest| digest != found);
        let found = self.found.iter();
        found.filter_map(move |(node, found)| differs(found).then_some(node))
    }
}
