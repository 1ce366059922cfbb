//! What the database's files show about a run that has exited.
//!
//! Aegis rewrites a file in place at each write, so a crash can leave it empty or cut off (*torn*).
//! The next run starts without complaint and overwrites it. A file's time tells which run wrote it.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// One file or directory of a data model, as a host has found it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelFile {
    pub model: String,
    pub written_unix_ms: u64,
    pub is_torn: bool,
}

/// The models, grouped by what has happened to their files. A model can be in several groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitFiles {
    /// The run left a file empty or cut off.
    pub torn: BTreeSet<String>,
    /// The run left a valid file.
    pub written: BTreeSet<String>,
    /// The next run has replaced a file.
    pub rewritten: BTreeSet<String>,
}

impl ExitFiles {
    /// Groups the `files`. `run_unix_ms` lasts from the run's last reading to the start of the next
    /// run, and older files are ignored.
    pub fn of(files: impl IntoIterator<Item = ModelFile>, run_unix_ms: &Range<u64>) -> Self {
        let mut groups = Self::default();
        for file in files {
            let group = if file.written_unix_ms < run_unix_ms.start {
                continue;
            } else if file.written_unix_ms >= run_unix_ms.end {
                &mut groups.rewritten
            } else if file.is_torn {
                &mut groups.torn
            } else {
                &mut groups.written
            };
            group.insert(file.model);
        }
        groups
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds what a later inspection has found.
    pub fn extend(&mut self, later: Self) {
        self.torn.extend(later.torn);
        self.written.extend(later.written);
        self.rewritten.extend(later.rewritten);
    }
}
