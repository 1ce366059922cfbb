//! Defines the Raft store's RocksDB column families and key encodings, and opens the database. The
//! values are documented in the modules that write them.

#[cfg(not(feature = "replay"))]
mod tuned;

use std::path::Path;

use crate::platform::rocks::{self, DB};

/// Log entries by index.
pub(super) const LOG: &str = "log";
/// Metadata, with one row for each constant in `key`.
pub(super) const META: &str = "meta";
/// The application's state.
pub(super) const STATE: &str = "state";
/// The application's journal, an append-only audit log.
pub(super) const JOURNAL: &str = "journal";

const ALL: [&str; 4] = [LOG, META, STATE, JOURNAL];

/// Keys of the `meta` column.
pub(super) mod key {
    /// The version of the stored format.
    pub(in crate::store) const FORMAT: &[u8] = b"format";
    /// The cluster and member that own the store.
    pub(in crate::store) const IDENTITY: &[u8] = b"identity";
    pub(in crate::store) const VOTE: &[u8] = b"vote";
    /// The ID of the last purged log entry.
    pub(in crate::store) const PURGED: &[u8] = b"purged";
    /// The last applied log ID and membership.
    pub(in crate::store) const APPLIED: &[u8] = b"applied";
    /// The current Raft snapshot, which stored names call an "image".
    pub(in crate::store) const SNAPSHOT: &[u8] = b"image";
    /// Present while a Raft snapshot is being installed.
    pub(in crate::store) const INSTALLING: &[u8] = b"installing";
    /// When the newest log entries were appended.
    pub(in crate::store) const APPENDED: &[u8] = b"appended";
    /// This member's report number: a counter that it sends to its peers, so that they can detect a
    /// store that was restored from an old copy.
    pub(in crate::store) const REPORT: &[u8] = b"report";
    /// Present once the members' histories are known to differ.
    pub(in crate::store) const DIVERGED: &[u8] = b"diverged";
}

/// The `meta` key prefix for the peers' report numbers (see `store::reports`), with one row per
/// member.
pub(super) const PEER_REPORT_PREFIX: &[u8] = b"heard/";

pub(super) fn peer_report_key(member: u64) -> Vec<u8> {
    [PEER_REPORT_PREFIX, &index_key(member)].concat()
}

/// An upper bound for all keys. Application keys are shorter than this, and log keys are eight
/// bytes long.
pub(super) const AFTER_ALL: &[u8] = &[0xff; 1024];

/// Encodes an index as big-endian, so that keys sort in numeric order.
pub(super) fn index_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

pub(super) fn index_of(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.try_into().ok()?))
}

/// Opens the database with all column families. If `create` is true, a missing database is created.
#[cfg(not(feature = "replay"))]
pub(super) fn open(path: &Path, create: bool) -> Result<DB, rocks::Error> {
    tuned::open(path, create)
}

/// Opens the in-memory database, which is always created on demand and has no options.
#[cfg(feature = "replay")]
pub(super) fn open(path: &Path, _create: bool) -> Result<DB, rocks::Error> {
    Ok(DB::open(path, &ALL))
}
