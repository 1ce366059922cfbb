//! A RocksDB wrapper that makes every storage error fatal. The first error trips `Fatal`, a one-way
//! flag that calls the process's fatal-error hook, and every later operation then fails. The
//! wrapper also times writes, so that a stalled disk can be detected.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::columns::{AFTER_ALL, META};
use crate::encoding::{decode, encode};
use crate::fatal::Fatal;
use crate::platform::rocks::{
    self, ColumnFamily, DB, Direction, IteratorMode, ReadOptions, WriteBatch,
};

pub(super) struct Database {
    db: DB,
    fatal: Fatal,
    opened_at: Instant,
    /// When the current write or sync started, in milliseconds after `opened`. Zero if none is
    /// running.
    busy_since_ms: AtomicU64,
}

/// An iterator over rows in key order.
pub(super) type Rows<'a> = Box<dyn Iterator<Item = io::Result<(Box<[u8]>, Box<[u8]>)>> + 'a>;

impl Database {
    pub(super) fn new(db: DB, fatal: Fatal) -> Self {
        Self {
            db,
            fatal,
            opened_at: Instant::now(),
            busy_since_ms: AtomicU64::new(0),
        }
    }

    pub(super) fn fatal(&self) -> &Fatal {
        &self.fatal
    }

    /// Returns the underlying database, whose errors do not trip `Fatal`.
    pub(super) fn raw(&self) -> &DB {
        &self.db
    }

    /// Returns how long the current write or sync has been running.
    pub(super) fn busy_for(&self) -> Duration {
        match self.busy_since_ms.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            since => self
                .opened_at
                .elapsed()
                .saturating_sub(Duration::from_millis(since)),
        }
    }

    /// Reads and decodes a value from the `meta` column.
    pub(super) fn meta<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> io::Result<Option<T>> {
        self.fatal.check()?;
        let value = self.check_rocksdb("read", self.db.get_pinned_cf(self.column(META)?, key))?;
        let name = String::from_utf8_lossy(key);
        value
            .map(|bytes| self.fatal_on_error("read", decode(&name, &bytes)))
            .transpose()
    }

    pub(super) fn put_meta<T: serde::Serialize>(
        &self,
        batch: &mut WriteBatch,
        key: &[u8],
        value: &T,
    ) -> io::Result<()> {
        batch.put_cf(self.column(META)?, key, encode(value)?);
        Ok(())
    }

    pub(super) fn delete_meta(&self, batch: &mut WriteBatch, key: &[u8]) -> io::Result<()> {
        batch.delete_cf(self.column(META)?, key);
        Ok(())
    }

    pub(super) fn column(&self, name: &str) -> io::Result<&ColumnFamily> {
        self.db
            .cf_handle(name)
            .ok_or_else(|| io::Error::other(format!("the Raft store has no column family {name}")))
    }

    /// Writes a batch to memory. It survives a process crash after the next `flush`, and a power
    /// loss after the next `sync`. An earlier failure can lose only the most recent writes and
    /// never leaves a gap.
    pub(super) fn write(&self, batch: WriteBatch) -> io::Result<()> {
        self.fatal.check()?;
        self.track_busy(|| self.check_rocksdb("write to", self.db.write(batch)))
    }

    /// Writes the buffered write-ahead log to its file without an fsync.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.fatal.check()?;
        self.track_busy(|| self.check_rocksdb("write to", self.db.flush_wal(false)))
    }

    /// Makes all earlier writes durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.fatal.check()?;
        self.track_busy(|| self.check_rocksdb("sync", self.db.flush_wal(true)))
    }

    /// Returns the rows with `from <= key < to`, in ascending key order or, if `backwards`,
    /// descending.
    pub(super) fn rows<'a>(
        &'a self,
        column: &str,
        from: &[u8],
        to: &[u8],
        backwards: bool,
    ) -> io::Result<Rows<'a>> {
        self.fatal.check()?;
        let mut options = ReadOptions::default();
        options.set_iterate_range(from.to_vec()..to.to_vec());
        let mode = if backwards {
            IteratorMode::From(to, Direction::Reverse)
        } else {
            IteratorMode::From(from, Direction::Forward)
        };
        let rows = self.db.iterator_cf_opt(self.column(column)?, options, mode);
        Ok(Box::new(rows.map(|row| self.check_rocksdb("read", row))))
    }

    /// Returns all rows of a column.
    pub(super) fn all_rows<'a>(&'a self, column: &str) -> io::Result<Rows<'a>> {
        self.rows(column, &[], AFTER_ALL, false)
    }

    /// Runs `work` and records its start time for `busy_for`.
    fn track_busy<T>(&self, work: impl FnOnce() -> T) -> T {
        let now_ms = u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        // If calls overlap, keep the older start time, so that a stall is not hidden.
        let is_oldest = self
            .busy_since_ms
            .compare_exchange(0, now_ms.max(1), Ordering::Relaxed, Ordering::Relaxed)
            .is_ok();
        let result = work();
        if is_oldest {
            self.busy_since_ms.store(0, Ordering::Relaxed);
        }
        result
    }

    fn check_rocksdb<T>(&self, operation: &str, result: Result<T, rocks::Error>) -> io::Result<T> {
        self.fatal_on_error(operation, result.map_err(io::Error::other))
    }

    fn fatal_on_error<T>(&self, operation: &str, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            self.fatal.trip(format_args!(
                "failed to {operation} the Raft store: {error}"
            ))
        })
    }
}
