//! State snapshots, which prove that a majority of the members held the same operator-managed state
//! (settings, plans, tokens and so on) at one Raft log index. They are unrelated to Raft snapshots.
//!
//! While a write fence blocks changes to that state, each member hashes its own copy and signs the
//! digest. The snapshot is committed when enough voters agree. This module defines the types, and
//! `state_machine::snapshots` implements the protocol.
//!
//! `run_ms` is the replicated clock for deadlines, which nearly stops while the cluster has no
//! quorum.

use std::collections::BTreeMap;

use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use aegis_updates_model::releases::certificate::verify_signature;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One state snapshot, from its proposal to its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSnapshot {
    pub id: SnapshotId,
    /// The snapshot epoch: a sequence number that the proposer may choose, and that must exceed
    /// those of earlier snapshots.
    pub epoch: u64,
    pub proposer: String,
    /// The identity epoch in which the snapshot was proposed. It cannot complete in a later one.
    #[serde(default)]
    pub identity_epoch: u64,
    /// The digest that the state must have. `None` accepts any.
    pub expected: Option<Digest>,
    pub proposed_wall_ms: u64,
    pub ended_wall_ms: Option<u64>,
    /// The digest that each member reported.
    #[serde(rename = "found")]
    pub reported_digests: BTreeMap<NodeName, Digest>,
    /// The signatures of the members that responded during the fence. They are written to the
    /// journal when the snapshot ends.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<NodeName, Signed>,
    pub status: Status,
    /// The nodes that must take a database backup first, with the backup's name once it exists.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<NodeName, Option<String>>,
    /// The proposer's limit on the duration of the write fence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval_timeout_ms: Option<u64>,
    /// The majority's digest, if the snapshot was aborted and a member reported another. If every
    /// voter must approve, a diverged one prevents the commit, and only this identifies it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub majority_digest: Option<Digest>,
}

/// A proposer's limits for one state snapshot. Each can only lower the cluster's own limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SnapshotLimits {
    /// Abort the snapshot if it has not started after this time.
    pub proposal_timeout_ms: Option<u64>,
    /// Abort the snapshot if it has blocked writes for this time without enough approvals.
    pub approval_timeout_ms: Option<u64>,
    /// Reject the proposal if this many snapshots are pending.
    pub max_proposals: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// Waiting for a plan or an earlier snapshot to end.
    Waiting {
        until_run_ms: u64,
    },
    /// Writes to the operator-managed state are blocked, and members hash it as of log entry
    /// `index`.
    Fenced {
        index: u64,
        until_run_ms: u64,
    },
    /// A majority reported `digest` for the state at log entry `index`.
    Committed {
        index: u64,
        digest: Digest,
        /// The journal's chain hash when the snapshot ended, which proves every earlier journal
        /// record.
        chain: Digest,
        /// The log index of the journal record with that hash.
        #[serde(default)]
        journal: u64,
    },
    Aborted {
        why: String,
    },
}

/// A member's signature of a `statement`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// A DER-encoded X.509 `SubjectPublicKeyInfo`. Its SHA-256 has identified the member since it
    /// joined.
    pub key: Base64,
    pub signature: Base64,
}

impl Signed {
    pub fn is_valid_for(&self, statement: &str) -> bool {
        let Self { key, signature } = self;
        verify_signature(key.as_bytes(), statement.as_bytes(), signature.as_bytes())
    }
}

/// Returns the text that a member signs. `state_digest` is the digest of its state.
pub fn statement(cluster: &str, snapshot: SnapshotId, epoch: u64, state_digest: &Digest) -> String {
    format!(
        "aegis-updates: I hold these records\ncluster {cluster}\nsnapshot {snapshot}\nepoch {epoch}\nsha256 {state_digest}\n"
    )
}

impl StateSnapshot {
    /// Returns whether the snapshot has neither been committed nor aborted.
    pub const fn is_open(&self) -> bool {
        matches!(self.status, Status::Waiting { .. } | Status::Fenced { .. })
    }

    pub const fn blocks_writes(&self) -> bool {
        matches!(self.status, Status::Fenced { .. })
    }

    /// Returns the nodes whose database backup is still missing.
    pub fn missing_backups(&self) -> impl Iterator<Item = &NodeName> {
        let missing = self.backups.iter().filter(|(_, backup)| backup.is_none());
        missing.map(|(node, _)| node)
    }

    /// Returns whether the snapshot is open and this node's requested backup does not exist yet.
    pub fn awaits_backup_of(&self, node: &NodeName) -> bool {
        self.is_open() && self.backups.get(node) == Some(&None)
    }

    /// Returns the digest with which the members are compared, if the snapshot established one.
    pub const fn agreed_digest(&self) -> Option<&Digest> {
        match &self.status {
            Status::Committed { digest, .. } => Some(digest),
            _ => self.majority_digest.as_ref(),
        }
    }

    /// Returns the members whose digest differs from the majority's.
    pub fn diverged_members(&self) -> impl Iterator<Item = &NodeName> {
        let digest = self.agreed_digest();
        let differs = move |reported: &Digest| digest.is_some_and(|digest| digest != reported);
        let reported = self.reported_digests.iter();
        reported.filter_map(move |(node, reported)| differs(reported).then_some(node))
    }
}
