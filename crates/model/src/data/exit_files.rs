//! Classifies the database's files after its process has exited, as evidence of whether data was lost.
//!
//! A *run* is one database process, from its start to its exit. A *model* is a kind of data, such as `sql`,
//! with its own files. Aegis rewrites a file in place at each write, so a crash can leave the file without
//! bytes or cut off (*torn*). The next run starts without complaint and overwrites it.
//!
//! The host therefore lists the files after an exit, and uses each file's modification time to tell which
//! run wrote it. If the next run has fewer records, `ExitFiles` helps to tell a loss from a deletion: a
//! torn file points to a loss, and a valid but empty file to a client that deleted the records.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// One file or directory of a data model, as a host has found it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelFile {
    pub model: String,
    pub written_unix_ms: u64,
    pub state: FileState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileState {
    /// It has no bytes, or is cut off.
    Torn,
    /// It is valid, but too small to hold a record. A directory always has this state, whatever it
    /// contains.
    Empty,
    /// It is valid, and large enough to hold records.
    Filled,
}

/// The names of the models, grouped by what has happened to their files. A model can be in several
/// groups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitFiles {
    /// The exited run left a file without bytes, or cut off.
    pub torn: BTreeSet<String>,
    /// The exited run left a valid file.
    pub written: BTreeSet<String>,
    /// The exited run left a valid file that is large enough to hold records.
    pub filled: BTreeSet<String>,
    /// The next run has replaced a file.
    pub rewritten: BTreeSet<String>,
}

impl ExitFiles {
    /// Groups the models of `files` by who wrote each file, and by its state.
    ///
    /// `run_unix_ms` begins when the host last counted the exited run's records, and ends when the next run
    /// started. A file that was modified in that period is from the exited run, and a later one is from the
    /// next run. An earlier file is ignored, because it has not changed since the count.
    pub fn of(files: impl IntoIterator<Item = ModelFile>, run_unix_ms: &Range<u64>) -> Self {
        let mut groups = Self::default();
        for file in files {
            if file.written_unix_ms >= run_unix_ms.end {
                groups.rewritten.insert(file.model);
            } else if file.written_unix_ms >= run_unix_ms.start {
                groups.add_left_by_run(file);
            }
        }
        groups
    }

    /// Adds the model of a file that the exited run wrote to the groups that match the file's state.
    fn add_left_by_run(&mut self, file: ModelFile) {
        if file.state == FileState::Filled {
            self.filled.insert(file.model.clone());
        }
        match file.state {
            FileState::Torn => self.torn.insert(file.model),
            FileState::Empty | FileState::Filled => self.written.insert(file.model),
        };
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds what a later inspection has found.
    pub fn extend(&mut self, later: Self) {
        self.torn.extend(later.torn);
        self.written.extend(later.written);
        self.filled.extend(later.filled);
        self.rewritten.extend(later.rewritten);
    }
}
