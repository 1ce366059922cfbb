//! Commands for state snapshots, journal pruning and restoring a backup.

pub mod abort_snapshot;
pub mod approve_snapshot;
pub mod propose_snapshot;
pub mod prune_journal;
pub mod record_backup;
pub mod restore_state;
