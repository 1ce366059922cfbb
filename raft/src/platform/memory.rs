//! An in-memory replacement for the parts of RocksDB's API that the store uses, for deterministic
//! simulation.
//!
//! Each path is a simulated disk that outlives its handles until the run ends. All writes survive a
//! process crash. A power cut keeps the synced writes and a random prefix of the rest.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::replayed::random_below;
use crate::mutex::MutexExt as _;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;
type Columns = BTreeMap<&'static str, Rows>;
pub(crate) type Row = (Box<[u8]>, Box<[u8]>);

thread_local! {
    static DISKS: RefCell<BTreeMap<PathBuf, Arc<Mutex<Disk>>>> = const { RefCell::new(BTreeMap::new()) };
}

/// The contents of one simulated database.
#[derive(Default)]
struct Disk {
    /// What reads return: all writes, synced or not.
    written: Columns,
    /// What is guaranteed to survive a power cut.
    synced: Columns,
    /// The batches that are in `written` but not yet in `synced`.
    unsynced: Vec<WriteBatch>,
}

/// Deletes all simulated disks on this thread.
pub(super) fn clear_disks() {
    DISKS.with_borrow_mut(BTreeMap::clear);
}

/// Simulates a power loss on every disk under `dir`. Keeps the synced writes and a random prefix of
/// the unsynced ones. Returns whether any write was lost.
pub fn power_cut(dir: &Path) -> bool {
    let mut lost = false;
    DISKS.with_borrow(|disks| {
        for (_, disk) in disks.iter().filter(|(path, _)| path.starts_with(dir)) {
            let mut disk = disk.locked();
            let mut batches = std::mem::take(&mut disk.unsynced);
            let surviving = random_below(batches.len() as u64 + 1);
            let discarded = batches.split_off(usize::try_from(surviving).unwrap_or(usize::MAX));
            lost |= !discarded.is_empty();
            for batch in batches {
                batch.apply(&mut disk.synced);
            }
            disk.written = disk.synced.clone();
        }
    });
    lost
}

/// A copy of all disks under one directory.
pub struct DiskCopy(Vec<(PathBuf, Columns)>);

/// Copies every disk under `dir`, including its unsynced writes.
pub fn copy(dir: &Path) -> DiskCopy {
    DISKS.with_borrow(|disks| {
        let disks = disks.iter().filter(|(path, _)| path.starts_with(dir));
        let copied = disks.map(|(path, disk)| {
            let disk = disk.locked();
            (path.clone(), disk.written.clone())
        });
        DiskCopy(copied.collect())
    })
}

/// Restores the disks from a copy. They must have no open handles.
pub fn restore_copy(copied: DiskCopy) {
    DISKS.with_borrow_mut(|disks| {
        for (path, columns) in copied.0 {
            let disk = Disk {
                synced: columns.clone(),
                written: columns,
                unsynced: Vec::new(),
            };
            disks.insert(path, Arc::new(Mutex::new(disk)));
        }
    });
}

/// Stands in for RocksDB's error type. In-memory operations cannot fail.
#[derive(Debug)]
pub(crate) enum Error {}

impl fmt::Display for Error {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {}
    }
}

impl std::error::Error for Error {}

pub(crate) struct ColumnFamily(&'static str);

pub(crate) struct DB {
    disk: Arc<Mutex<Disk>>,
    columns: Vec<ColumnFamily>,
}

#[derive(Clone, Default)]
pub(crate) struct WriteBatch {
    changes: Vec<(&'static str, Change)>,
    bytes: usize,
}

#[derive(Clone)]
enum Change {
    Put(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    DeleteRange(Vec<u8>, Vec<u8>),
}

/// The key range to iterate over. The start is inclusive and the end is exclusive.
#[derive(Default)]
pub(crate) struct ReadOptions(Option<(Vec<u8>, Vec<u8>)>);

pub(crate) enum Direction {
    Forward,
    Reverse,
}

pub(crate) enum IteratorMode<'a> {
    Start,
    /// The key is ignored, because the range in `ReadOptions` sets the start.
    From(#[allow(dead_code)] &'a [u8], Direction),
}

/// A point-in-time copy of all columns, like a RocksDB snapshot.
pub(crate) struct View(Columns);

impl DB {
    pub(crate) fn open(path: &Path, columns: &[&'static str]) -> Self {
        let disk = DISKS.with_borrow_mut(|disks| disks.entry(path.to_owned()).or_default().clone());
        let columns = columns.iter().copied().map(ColumnFamily).collect();
        Self { disk, columns }
    }

    pub(crate) fn cf_handle(&self, name: &str) -> Option<&ColumnFamily> {
        self.columns.iter().find(|column| column.0 == name)
    }

    pub(crate) fn get_pinned_cf(
        &self,
        column: &ColumnFamily,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let disk = self.disk.locked();
        let rows = disk.written.get(column.0);
        Ok(rows.and_then(|rows| rows.get(key)).cloned())
    }

    pub(crate) fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        let mut disk = self.disk.locked();
        batch.apply(&mut disk.written);
        disk.unsynced.push(batch);
        Ok(())
    }

    /// Without `sync` this does nothing, because writes already survive a process crash.
    pub(crate) fn flush_wal(&self, sync: bool) -> Result<(), Error> {
        if !sync {
            return Ok(());
        }
        let mut disk = self.disk.locked();
        for batch in std::mem::take(&mut disk.unsynced) {
            batch.apply(&mut disk.synced);
        }
        Ok(())
    }

    pub(crate) fn iterator_cf_opt(
        &self,
        column: &ColumnFamily,
        ReadOptions(range): ReadOptions,
        mode: IteratorMode<'_>,
    ) -> impl Iterator<Item = Result<Row, Error>> + use<> {
        let (from, to) = range.unwrap_or_default();
        let disk = self.disk.locked();
        let rows = disk.written.get(column.0);
        let range = (Bound::Included(from), Bound::Excluded(to));
        let rows = rows.into_iter().flat_map(|rows| rows.range(range.clone()));
        let mut rows: Vec<_> = rows.map(to_row).collect();
        if matches!(mode, IteratorMode::From(_, Direction::Reverse)) {
            rows.reverse();
        }
        rows.into_iter().map(Ok)
    }

    pub(crate) fn snapshot(&self) -> View {
        View(self.disk.locked().written.clone())
    }

    /// Does nothing, because there is no background work.
    pub(crate) fn cancel_all_background_work(&self, _wait: bool) {}
}

impl View {
    pub(crate) fn get_cf(
        &self,
        column: &ColumnFamily,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let rows = self.0.get(column.0);
        Ok(rows.and_then(|rows| rows.get(key)).cloned())
    }

    pub(crate) fn iterator_cf(
        &self,
        column: &ColumnFamily,
        _from: IteratorMode<'_>,
    ) -> impl Iterator<Item = Result<Row, Error>> {
        let rows = self.0.get(column.0);
        rows.into_iter().flatten().map(to_row).map(Ok)
    }
}

fn to_row((key, value): (&Vec<u8>, &Vec<u8>)) -> Row {
    (key.as_slice().into(), value.as_slice().into())
}

impl WriteBatch {
    fn push(&mut self, column: &ColumnFamily, bytes: usize, change: Change) {
        self.bytes += bytes;
        self.changes.push((column.0, change));
    }

    pub(crate) fn put_cf(
        &mut self,
        column: &ColumnFamily,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) {
        let (key, value) = (key.as_ref().to_vec(), value.as_ref().to_vec());
        self.push(column, key.len() + value.len(), Change::Put(key, value));
    }

    pub(crate) fn delete_cf(&mut self, column: &ColumnFamily, key: impl AsRef<[u8]>) {
        let key = key.as_ref().to_vec();
        self.push(column, key.len(), Change::Delete(key));
    }

    pub(crate) fn delete_range_cf(
        &mut self,
        column: &ColumnFamily,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
    ) {
        let (from, to) = (from.as_ref().to_vec(), to.as_ref().to_vec());
        let bytes = from.len() + to.len();
        self.push(column, bytes, Change::DeleteRange(from, to));
    }

    pub(crate) fn size_in_bytes(&self) -> usize {
        self.bytes
    }

    fn apply(&self, columns: &mut Columns) {
        for (column, change) in &self.changes {
            let rows = columns.entry(column).or_default();
            match change {
                Change::Put(key, value) => drop(rows.insert(key.clone(), value.clone())),
                Change::Delete(key) => drop(rows.remove(key)),
                Change::DeleteRange(from, to) => rows.retain(|key, _| key < from || key >= to),
            }
        }
    }
}

impl ReadOptions {
    pub(crate) fn set_iterate_range(&mut self, range: std::ops::Range<Vec<u8>>) {
        self.0 = Some((range.start, range.end));
    }
}
