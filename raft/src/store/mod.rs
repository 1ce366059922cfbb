//! A member's persistent storage: one RocksDB database, and Raft snapshot files beside it.
//!
//! The database has column families for the Raft log, the metadata, the application's state and its
//! journal. They share one write-ahead log (WAL), so a batch that spans several of them is atomic.
//!
//! `Store` opens the directory. `log` and `state` implement openraft's storage traits on top of the
//! shared `Disk`, and `wal` syncs their writes. `reports` detects a store that was restored from an
//! old copy. `recover` and `migration` modify a store while no member is running on it.

mod clock;
mod columns;
mod database;
mod disk;
mod divergence;
mod identity;
pub mod inspect;
mod log;
mod migration;
mod open;
mod recover;
mod reports;
mod snapshot;
mod state;
#[cfg(test)]
mod suite;
mod tail;
mod wal;

use serde::{Deserialize, Serialize};

use crate::types::Types;

pub use self::clock::{ClockReading, HostClock, SystemClock};
pub(crate) use self::disk::Disk;
pub use self::identity::{Identity, OpenError, Presence};
#[cfg(test)]
pub(crate) use self::log::LogStore;
pub use self::migration::{Converted, StateRows, migrate};
pub use self::open::Store;
#[cfg(feature = "testing")]
pub use self::snapshot::rows as image_rows;
pub(crate) use self::snapshot::{Chunk, ReceiveError, SnapshotFile, SnapshotReceiver, verify};
pub(crate) use self::state::StateMachine;

/// The index of a log entry and the local time at which this member appended it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendTime {
    pub index: u64,
    /// The kernel's boot ID. Values of `boottime_ms` are comparable only within one boot.
    pub boot_id: String,
    /// `CLOCK_BOOTTIME`, which is monotonic and keeps running during suspend.
    pub boottime_ms: u64,
}

pub(crate) type RaftSnapshot = openraft::alias::SnapshotOf<Types, SnapshotFile>;

/// The handle to openraft's core task.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
