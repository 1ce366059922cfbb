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
    /// The models that `--accept-loss other-files` covers, besides the files that belong to no model: those
    /// that Aegis 0.5.0 added, and those that the operator has configured. For example, if only one host has
    /// configured a model `queues`, the other hosts see its files as other files. The same option must
    /// accept their loss on every host.
    pub in_other_files: BTreeSet<String>,
    /// The models that are assumed to exist only in memory. The checks expect a restart to lose them,
    /// unless a trial of the new binary on a copy of the data finds their records.
    pub in_memory: BTreeSet<String>,
    /// The models whose records can be listed and hashed, so that values are compared as well as
    /// counts.
    pub hashable: BTreeSet<String>,
    /// The models that can be exported in a form that every version reads. If the old binary cannot read
    /// the new binary's files, a rollback converts these models through such an export.
    pub convertible: BTreeSet<String>,
    /// Whether the running database saves at known intervals, and saves nothing more when it stops. If
    /// so, a record that the files still lack after a periodic save would be lost by a restart.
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
