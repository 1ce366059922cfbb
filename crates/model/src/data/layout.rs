//! Where a database stores each model, and what the host can do with it.

use std::collections::BTreeSet;

/// How the database stores its models.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub storage: Storage,
    /// The models whose files are known, so that each can be restored alone.
    pub restorable: BTreeSet<String>,
    /// The models that `--accept-loss other-files` also covers, because a host that does not know
    /// them counts their files among the other files.
    pub in_other_files: BTreeSet<String>,
    /// The models that a restart loses, unless a rehearsal shows otherwise.
    pub in_memory: BTreeSet<String>,
    /// The models whose values a trial can compare.
    pub hashable: BTreeSet<String>,
    /// The models that can be exported in a form that every version reads.
    pub convertible: BTreeSet<String>,
    /// The running database saves at known intervals, and its stop saves no more than that.
    pub saves_regularly: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    Directory,
    /// The database has no data directory.
    Memory,
    /// The host does not know where the data is.
    Unknown,
}
