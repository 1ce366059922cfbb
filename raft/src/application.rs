//! The interface between Raft and the replicated application: the entries that it receives and the
//! results that it returns. It exposes no storage, network or openraft types.
//!
//! An application stores rows in two columns: its state, and an append-only audit log called the
//! journal.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use hyper::body::Bytes;
use serde::{Deserialize, Serialize};

/// A deterministic state machine held in memory.
///
/// The store calls it from one task at a time, in log order, and passes each entry exactly once
/// between two calls to `restore`. Applying an entry must not read a clock, disk, socket or random
/// source. It must not panic either, because the member would fail at the same index after every
/// restart.
pub trait Application: Send + Sync + 'static {
    /// Applies one committed entry. `payload` is empty unless `entry.kind` is `Normal`.
    ///
    /// The proposer receives the reply only after the returned rows are written.
    fn apply(&mut self, entry: &EntryContext, payload: &[u8]) -> Applied;

    /// Returns the rows that `apply` deferred because the next entry might change them again. The
    /// store writes them atomically with the last applied log index, after each batch of entries
    /// or, under heavy load, after several batches.
    fn take_rows(&mut self) -> Vec<Row> {
        Vec::new()
    }

    /// Called after a batch of entries has been applied and its rows have been written.
    fn caught_up(&mut self) {}

    /// Replaces the whole state with the rows of the `Application` column, given in key order.
    ///
    /// Called once when the store opens (with no rows for a new store) and before each Raft
    /// snapshot is installed. On error, the state must be left unchanged.
    fn restore(&mut self, rows: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError>;
}

/// A key and value read from the `Application` column.
pub type StoredRow = Result<(Vec<u8>, Vec<u8>), RestoreError>;

/// The log position and kind of the entry being applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryContext {
    /// Position in the log; every index is applied once, in order, without gaps.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
    /// The leader of that term, which proposed the entry.
    pub leader: u64,
    pub kind: EntryKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryKind {
    /// An application payload. `opening` is copied from `Payload::opening`.
    Normal { opening: bool },
    /// The blank entry that a new leader appends at the start of its term.
    FirstOfTerm,
    /// A membership change.
    Membership(Membership),
}

/// The application data in a log entry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload {
    /// Marks the first application entry that a new leader proposes in its term. The store tracks
    /// the append time of these entries separately to measure outages, and the flag lets it do so
    /// without decoding the payload.
    pub opening: bool,
    /// Reference-counted, because the log cache, each replication request and the state machine
    /// share it.
    #[serde(with = "crate::encoding::bytes")]
    pub bytes: Bytes,
}

impl Payload {
    pub fn new(bytes: Vec<u8>) -> Self {
        Self {
            opening: false,
            bytes: bytes.into(),
        }
    }

    /// Creates the first application payload of a leader's term. Propose it once the leader has
    /// applied its blank entry.
    pub fn opening(bytes: Vec<u8>) -> Self {
        Self {
            opening: true,
            bytes: bytes.into(),
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Payload {{ opening: {}, {} bytes }}",
            self.opening,
            self.bytes.len()
        )
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The outcome of applying one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The response returned to the proposer.
    pub reply: Vec<u8>,
    /// Rows to write before replying. Under heavy load, journal rows may be stored before the last
    /// applied log index is.
    pub rows: Vec<Row>,
    /// Prunes the journal: deletes its rows before this key, before `rows` are written.
    pub journal_prune_before: Option<Vec<u8>>,
    /// Deletes the journal's rows from this key on, before `rows` are written.
    pub journal_truncate: Option<Vec<u8>>,
}

/// A write to one key of a column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub column: Column,
    pub key: Vec<u8>,
    /// `None` deletes the key.
    pub value: Option<Vec<u8>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Column {
    /// The state, which `Application::restore` reads back.
    Application,
    /// The journal: read by key range through the store, never loaded as a whole.
    Journal,
}

/// A member's entry in the membership. Member IDs are the keys of `Membership::nodes` and are never
/// reused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    /// `host:port` of the member listener.
    pub peer_addr: String,
    /// The SHA-256 of the member's public key. Pinning the key stops an attacker who holds the CA
    /// key from impersonating this member with a newly issued certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<[u8; 32]>,
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}", self.name, self.peer_addr)
    }
}

/// The Raft membership configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The set of voters. During joint consensus there are two sets, the old one first.
    pub voters: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub nodes: BTreeMap<u64, Node>,
}

impl Membership {
    /// Returns all voters, from both sets during joint consensus.
    pub fn voter_ids(&self) -> BTreeSet<u64> {
        self.voters.iter().flatten().copied().collect()
    }

    pub(crate) fn learner_ids(&self) -> BTreeSet<u64> {
        let voters = self.voter_ids();
        self.nodes
            .keys()
            .filter(|id| !voters.contains(id))
            .copied()
            .collect()
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.nodes.contains_key(&id)
    }
}

/// The stored rows could not be read or decoded. The member must not run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to restore the state from disk: {0}")]
pub struct RestoreError(pub String);
