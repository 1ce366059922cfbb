//! Describes the files that no model explains, such as a model or a log of a later version (R13).
//!
//! The files are judged after a clean stop, which empties a log and saves every model. An entry is
//! the first component of a path, and is the unit that a binary knows and that a restore replaces.

mod content;
pub(super) mod listing;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::content::Content;
use crate::base::digest::Digest;

/// Marks an entry among the models of a restore. No model's name starts like this.
pub const PATH_PREFIX: &str = "./";
/// Covers the updates that can be rolled back, and some rehearsals in between.
const BASELINES_MAX: usize = 8;

/// The files by their path in the data directory.
pub type OtherFiles = BTreeMap<String, OtherFile>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherFile {
    pub content: Content,
    /// No release introduced the file: every version has it, or it is another user's.
    pub is_common: bool,
    /// Whether the binary of a trial opened, created or replaced the file. `None` if unknown.
    pub was_opened: Option<bool>,
}

/// What a host remembers about these files between two steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// Oldest first.
    baselines: Vec<Baseline>,
    /// A writer and a target, and the entries with content that a trial of both has found safe.
    pub cleared: Option<([Digest; 2], BTreeSet<String>)>,
}

/// What a new release wrote before any client reached it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// The previous binary and the new one.
    pub binaries: [Digest; 2],
    /// Only a rehearsal shows what the release writes at its stop.
    pub is_rehearsed: bool,
    pub files: OtherFiles,
}

impl OtherFile {
    pub fn of(bytes: &[u8]) -> Self {
        Self {
            content: Content::of(bytes),
            is_common: false,
            was_opened: None,
        }
    }
}

impl History {
    pub fn add_baseline(&mut self, new: Baseline) {
        let all = &mut self.baselines;
        all.retain(|it| (it.binaries, it.is_rehearsed) != (new.binaries, new.is_rehearsed));
        if !new.files.is_empty() {
            all.push(new);
        }
        all.drain(..all.len().saturating_sub(BASELINES_MAX));
    }

    /// Returns the baselines of the updates from this binary.
    pub fn baselines_after(&self, previous: Digest) -> Vec<&OtherFiles> {
        let is_own = |it: &&Baseline| it.binaries[0] == previous;
        let own = self.baselines.iter().filter(is_own);
        own.map(|it| &it.files).collect()
    }

    pub fn cleared(&self, binaries: [Digest; 2]) -> BTreeSet<String> {
        let own = self.cleared.as_ref().filter(|it| it.0 == binaries);
        own.map(|it| it.1.clone()).unwrap_or_default()
    }
}

pub fn entry_of(path: &str) -> &str {
    path.split_once('/').map_or(path, |(entry, _)| entry)
}
