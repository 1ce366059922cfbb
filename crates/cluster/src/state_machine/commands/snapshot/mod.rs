//! Commands for state snapshots, journal pruning and restoring a backup.

pub(crate) mod abort_snapshot;
pub(crate) mod approve_snapshot;
pub(crate) mod propose_snapshot;
pub(crate) mod prune_journal;
pub(crate) mod record_backup;
pub(crate) mod restore_state;
