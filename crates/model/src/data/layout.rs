//! Describes how a database stores its data, and what the host can therefore do with it. The host
//! reports a `Layout`, and the data checks use it to plan a restart or a rollback.
//!
//! A *model* is a kind of data, such as `sql` or `documents`. Each set below holds names of models.

use std::collections::BTreeSet;

/// How the database stores its models.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub storage: Storage,
    /// The models whose files are known, so that each can be restored from a copy without the
    /// others.
    pub restorable: BTreeSet<String>,
    /// The models that `--accept-loss other-files` also covers. That option is for files that
    /// belong to no known model, and a host that does not know these models puts their files in
    /// that group.
    pub in_other_files: BTreeSet<String>,
    /// The models that are assumed to exist only in memory. A restart loses them, unless trying it
    /// on a copy of the data shows otherwise.
    pub in_memory: BTreeSet<String>,
    /// The models whose records can be listed and hashed, so that values are compared as well as
    /// counts.
    pub hashable: BTreeSet<String>,
    /// The models that can be exported in a form that every version reads. A rollback converts them
    /// if the old binary cannot read the new one's files.
    pub convertible: BTreeSet<String>,
    /// The running database saves at known intervals, and its stop saves nothing that such a save
    /// would not. A record that is missing from the files after a save would therefore be lost by a
    /// restart.
    pub saves_regularly: bool,
}

/// Where the database keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// In a data directory that the host knows.
    Directory,
    /// The database has no data directory.
    Memory,
    /// The host does not know where the data is.
    Unknown,
}
