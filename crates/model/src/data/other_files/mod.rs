//! Describes the *other files*: those in the data directory that belong to no kind of data
//! (*model*) that the host knows. A later release may add such files, for example a write-ahead
//! log.
//!
//! The host cannot count the records in these files. It compares listings of the files instead, to find
//! one that an update has emptied, or that the old binary would not read after a rollback. The listings
//! are taken after a clean stop, at which the database saves every model and empties any write-ahead log.
//!
//! An *entry* is a file or directory at the top of the data directory. The checks assume that a binary
//! uses either all of an entry or none of it, and a restore replaces an entry as a whole. A *trial* is a
//! run of binaries on a scratch copy of the data, and a *rehearsal* is a trial before an update.

mod content;
pub(super) mod listing;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::content::Content;
use crate::base::digest::Digest;

/// A restore request names the models and the entries to restore in a single list. This prefix marks the
/// entries in that list, as in `./wal`. No model's name starts with it.
pub const PATH_PREFIX: &str = "./";
/// How many `Baseline` listings a host keeps: enough for the updates that can be rolled back, and for
/// some rehearsals in between.
const BASELINES_MAX: usize = 8;

/// A listing of these files, by their path in the data directory.
pub type OtherFiles = BTreeMap<String, OtherFile>;

/// One file in a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherFile {
    /// A summary of the file's content, by which two listings are compared.
    pub content: Content,
    /// Whether the file is unrelated to any release: every version of the database has it, or it belongs
    /// to another Unix user than the database's. The check of a rollback skips such a file.
    pub is_common: bool,
    /// In a listing from a trial, whether the tried binary opened, created or replaced the file. This
    /// shows which entries that binary uses. `None` if unknown.
    pub was_opened: Option<bool>,
}

/// What a host stores about these files, for the checks of later restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Oldest first.
    baselines: Vec<Baseline>,
    /// The result of the latest trial of a switch between two binaries: their digests as `[from, to]`,
    /// and the non-empty entries in which the switch loses nothing. A later check of the same switch
    /// needs no new trial for these entries.
    pub cleared: Option<([Digest; 2], BTreeSet<String>)>,
}

/// A listing of the other files as a new release wrote them before any client reached it.
///
/// Before a rollback, the host compares the current files with these listings. Content that a baseline
/// already has was not written by a client, so the rollback may drop it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// The previous binary and the new one.
    pub binaries: [Digest; 2],
    /// Whether the listing comes from a rehearsal, or else from the real restart. The host keeps one of
    /// each. The real restart is listed while the release still runs, so only the rehearsal's listing has
    /// what the release writes when it stops.
    pub is_rehearsed: bool,
    pub files: OtherFiles,
}

impl OtherFile {
    /// Describes a file with this content.
    pub fn of(bytes: &[u8]) -> Self {
        Self {
            content: Content::of(bytes),
            is_common: false,
            was_opened: None,
        }
    }
}

impl History {
    /// Stores a baseline in place of any earlier one with the same `binaries` and `is_rehearsed`, and
    /// drops the oldest beyond `BASELINES_MAX`. An empty baseline only removes the earlier one.
    pub fn add_baseline(&mut self, new: Baseline) {
        self.baselines
            .retain(|old| old.binaries != new.binaries || old.is_rehearsed != new.is_rehearsed);
        if !new.files.is_empty() {
            self.baselines.push(new);
        }
        let surplus = self.baselines.len().saturating_sub(BASELINES_MAX);
        self.baselines.drain(..surplus);
    }

    /// Returns the baseline listings of every update away from the binary `previous`. A rollback to
    /// `previous` is checked against them.
    pub fn baselines_after(&self, previous: Digest) -> Vec<&OtherFiles> {
        self.baselines
            .iter()
            .filter(|baseline| baseline.binaries[0] == previous)
            .map(|baseline| &baseline.files)
            .collect()
    }

    /// Returns the entries that a trial has found safe for the change of binary `[from, to]`.
    pub fn cleared(&self, binaries: [Digest; 2]) -> BTreeSet<String> {
        match &self.cleared {
            Some((tried, entries)) if *tried == binaries => entries.clone(),
            _ => BTreeSet::new(),
        }
    }
}

/// Returns the first component of a path, such as `wal` for `wal/0001.log`.
pub fn entry_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(entry, _)| entry)
}
