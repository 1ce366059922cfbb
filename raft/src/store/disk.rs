//! Defines `Disk`, the state shared by the Raft log store, the state machine and the snapshot code:
//! the database, the thread that syncs its write-ahead log (WAL), and in-memory copies of
//! frequently read values.
//!
//! It also reports when entries were last appended, from which a new leader measures how long the
//! cluster was unavailable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use super::clock::{ClockReading, HostClock};
use super::columns::{JOURNAL, LOG, index_key, key};
use super::database::Database;
use super::divergence::Comparison;
use super::log::AppendTimes;
use super::reports::Reports;
use super::snapshot::SnapshotPointer;
use super::state::AppliedRow;
use super::tail::Tail;
use super::wal::Wal;
use super::{AppendTime, Identity};
use crate::encoding::decode;
use crate::fatal::Fatal;
use crate::mutex::MutexExt as _;
use crate::types::{EntryRecord, LogId, LogIdRecord, Vote, VoteRecord};

/// The shared core of an open store. `store::reports` adds the methods for report numbers, the
/// counters that let peers detect a store that was restored from an old copy.
pub(crate) struct Disk {
    pub(super) database: Arc<Database>,
    pub(super) wal: Wal,
    pub(super) reports: Mutex<Reports>,
    pub(super) comparison: Mutex<Comparison>,
    pub(super) clock: Arc<dyn HostClock>,
    pub(super) identity: Identity,
    pub(super) snapshot_dir: PathBuf,
    pub(super) bounds: Mutex<LogBounds>,
    /// A cache of the newest log entries.
    tail: Mutex<Tail>,
    pub(super) vote: Mutex<Option<Vote>>,
    /// The current Raft snapshot, which is sent to members that are too far behind.
    pub(super) snapshot: Mutex<Option<SnapshotPointer>>,
    /// The bytes appended to the log since the last snapshot build started.
    pub(super) log_bytes: AtomicU64,
    /// A copy of `AppliedRow::member_id_max`. The server that accepts peer connections uses it to
    /// recognize removed members, and must not wait for the state machine.
    member_id_max: AtomicU64,
    /// The index of the last applied entry whose batch has been written.
    applied: watch::Sender<Option<u64>>,
    append_times: Mutex<AppendTimes>,
    /// The estimated age of the entries in the leader's latest request, including their time in
    /// transit. See `network::lateness`.
    request_delay_ms: AtomicU64,
}

/// Stops the WAL thread, which also holds the database, so that the database can close.
impl Drop for Disk {
    fn drop(&mut self) {
        self.wal.close();
    }
}

/// The bounds of the log, which holds the entries after `purged` up to and including `last`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogBounds {
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
}

impl Disk {
    /// Reads the cached values from `database` and starts the WAL thread.
    pub(super) fn load(
        database: Database,
        clock: Arc<dyn HostClock>,
        identity: Identity,
        snapshot_dir: &Path,
    ) -> io::Result<Self> {
        let purged = database.meta::<LogIdRecord>(key::PURGED)?.map(LogId::from);
        let last = last_entry(&database)?;
        let vote = database.meta::<VoteRecord>(key::VOTE)?.map(Vote::from);
        let snapshot = database.meta::<SnapshotPointer>(key::SNAPSHOT)?;
        let applied = database
            .meta::<AppliedRow>(key::APPLIED)?
            .unwrap_or_default();
        let appended = database.meta(key::APPENDED)?.unwrap_or_default();
        let reports = Mutex::new(Reports::load(&database)?);
        let comparison = Mutex::new(Comparison::load(
            &database,
            applied.history,
            identity.incarnation,
        )?);
        let database = Arc::new(database);
        Ok(Self {
            wal: Wal::start(database.clone())?,
            reports,
            comparison,
            database,
            clock,
            identity,
            snapshot_dir: snapshot_dir.to_owned(),
            bounds: Mutex::new(LogBounds { purged, last }),
            tail: Mutex::default(),
            vote: Mutex::new(vote),
            snapshot: Mutex::new(snapshot),
            log_bytes: AtomicU64::new(0),
            member_id_max: AtomicU64::new(applied.member_id_max),
            applied: watch::Sender::new(applied.meta.last_log_id.map(|log_id| log_id.index)),
            append_times: Mutex::new(appended),
            request_delay_ms: AtomicU64::new(0),
        })
    }

    /// Returns the last log ID, or the last purged one if the log is empty.
    pub(super) fn last_log_id(&self) -> Option<LogId> {
        let bounds = *self.bounds.locked();
        bounds.last.or(bounds.purged)
    }

    /// Locks the cache of the newest log entries.
    pub(super) fn tail(&self) -> MutexGuard<'_, Tail> {
        self.tail.locked()
    }

    pub(super) fn append_times(&self) -> AppendTimes {
        self.append_times.locked().clone()
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn clock(&self) -> Arc<dyn HostClock> {
        self.clock.clone()
    }

    pub(crate) fn set_request_delay(&self, delay_ms: u64) {
        self.request_delay_ms.store(delay_ms, Ordering::Release);
    }

    /// Returns the append time to record for new entries. On the leader it is the current time. On
    /// a follower it is the estimated time at which the leader appended them.
    pub(super) fn append_time(&self) -> ClockReading {
        let now = self.clock.now();
        let vote = *self.vote.locked();
        let is_leader =
            vote.is_some_and(|vote| VoteRecord::from(vote).node == self.identity.member);
        match self.request_delay_ms.load(Ordering::Acquire) {
            delay_ms if !is_leader => now.earlier_by(delay_ms),
            _ => now,
        }
    }

    /// Returns when the last entry of any kind was appended.
    pub(crate) fn last_append(&self) -> Option<AppendTime> {
        self.append_times.locked().last_entry.clone()
    }

    pub(super) fn set_append_times(&self, times: AppendTimes) {
        *self.append_times.locked() = times;
    }

    pub(super) fn snapshot(&self) -> Option<SnapshotPointer> {
        self.snapshot.locked().clone()
    }

    /// Makes a newly applied index, the history and `member_id_max` visible to other tasks.
    pub(super) fn publish(&self, applied: &AppliedRow) {
        self.set_history(applied.history.clone());
        self.member_id_max
            .store(applied.member_id_max, Ordering::Release);
        self.applied
            .send_replace(applied.meta.last_log_id.map(|log_id| log_id.index));
    }

    /// Subscribes to the last applied index. It is updated before the entry's proposer receives its
    /// reply.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }

    /// Returns the highest member ID that has ever been in an applied membership.
    pub(crate) fn member_id_max(&self) -> u64 {
        self.member_id_max.load(Ordering::Acquire)
    }

    /// Returns the last append that shows that the cluster was making progress. A new leader
    /// measures an outage from it.
    ///
    /// The entries that start a term do not reset the idle time: the blank entry that openraft
    /// appends for a new leader never counts, and the application's first entry counts only once it
    /// is applied.
    pub(crate) fn idle_since(&self) -> Option<AppendTime> {
        let applied = *self.applied.borrow();
        self.append_times().idle_since(applied).cloned()
    }

    /// Returns the times at which a quorum is known to have existed: the append from `idle_since`,
    /// and any elections after it. Winning an election takes a quorum, even if the winner then
    /// crashes. The store remembers only the last two elections.
    pub(crate) fn quorum_evidence(&self) -> Vec<AppendTime> {
        let applied = *self.applied.borrow();
        self.append_times().quorum_evidence(applied)
    }

    /// Returns up to `limit` key-value pairs with `from <= key < to` from the journal, the column
    /// family that holds the application's audit log.
    pub(crate) fn journal(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        backwards: bool,
    ) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let rows = self
            .database
            .rows(JOURNAL, from, to, backwards)?
            .take(limit);
        rows.map(|row| row.map(|(row_key, value)| (row_key.into_vec(), value.into_vec())))
            .collect()
    }

    pub(crate) fn fatal(&self) -> &Fatal {
        self.database.fatal()
    }

    /// Returns how long the current write or sync has been running.
    pub(crate) fn busy_for(&self) -> Duration {
        self.database.busy_for()
    }

    /// Returns the bytes appended to the log since the last snapshot build started.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn reset_log_bytes(&self) {
        self.log_bytes.store(0, Ordering::Relaxed);
    }

    /// Requests a WAL flush, so that the applied state survives a process crash.
    pub(crate) fn flush_soon(&self) {
        self.wal.flush_soon();
    }

    /// Returns the size of the current snapshot, or 0 if there is none or it is being replaced.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        let snapshot = self.snapshot.try_lock().ok();
        snapshot
            .and_then(|snapshot| Some(snapshot.as_ref()?.bytes))
            .unwrap_or(0)
    }

    /// Stops the threads that use the database. Later writes do not become durable.
    pub(crate) fn close(&self) {
        self.wal.close();
        // `true` waits until RocksDB's background work has stopped.
        self.database.raw().cancel_all_background_work(true);
    }

    /// Raises a fatal error for corrupt data and returns it as an I/O error.
    pub(super) fn corruption_error(&self, message: String) -> io::Error {
        self.database.fatal().trip(&message);
        io::Error::new(io::ErrorKind::InvalidData, message)
    }
}

fn last_entry(database: &Database) -> io::Result<Option<LogId>> {
    // `true` reads backwards, so the first row is the last entry.
    let mut rows = database.rows(LOG, &index_key(0), &index_key(u64::MAX), true)?;
    let Some(row) = rows.next() else {
        return Ok(None);
    };
    let record: EntryRecord = decode("log entry", &row?.1)?;
    Ok(Some(record.log_id.into()))
}
