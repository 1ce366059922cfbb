//! Installs a Raft snapshot by replacing the state and journal columns with its rows. Fail point
//! labels call a snapshot an "image".
//!
//! The replacement takes several write batches. A durable marker is set before the first and
//! cleared with the last, so that an installation interrupted by a crash is redone when the store
//! is next opened.

use std::{fs, io, iter};

use aegis_updates_fail_point::fail_point;

use super::super::columns::{AFTER_ALL, JOURNAL, STATE, key};
use super::super::disk::Disk;
use super::super::state::AppliedRow;
use super::format::Reader;
use super::{SnapshotFile, SnapshotPointer, file_name, remove_older, verify};
use crate::application::{RestoreError, StoredRow};
use crate::durable::sync_directory;
use crate::mutex::MutexExt as _;
use crate::platform::rocks::WriteBatch;

/// The approximate size of each write batch, which keeps memory use low.
const BATCH_BYTES: usize = 1 << 20;

/// Verifies the snapshot's checksum and returns its state rows, for restoring the application.
pub(in crate::store) fn state_rows(
    disk: &Disk,
    snapshot: &SnapshotFile,
) -> io::Result<impl Iterator<Item = StoredRow> + Send + use<>> {
    if !verify(snapshot)? {
        return Err(disk.corruption_error(format!(
            "Raft snapshot {} does not match its checksum",
            snapshot.path.display()
        )));
    }
    let mut reader = Reader::open(&snapshot.path)?;
    let rows = iter::from_fn(move || reader.next_row().transpose());
    Ok(rows.filter_map(|row| match row {
        Ok(row) => (row.column == STATE).then_some(Ok((row.key, row.value))),
        Err(error) => Some(Err(RestoreError(error.to_string()))),
    }))
}

/// Replaces the stored rows with the snapshot's and returns the new applied state. The application
/// must already have been restored from this snapshot.
pub(in crate::store) fn install(disk: &Disk, snapshot: &SnapshotFile) -> io::Result<AppliedRow> {
    // Hold the lock throughout, so that a concurrent build does not delete this file when it
    // finishes.
    let mut current = disk.snapshot.locked();
    // Move the received file to its final name.
    let meta = Reader::open(&snapshot.path)?.applied.meta;
    let pointer = SnapshotPointer {
        file: file_name(&meta),
        bytes: snapshot.bytes,
        sha256: snapshot.sha256,
        snapshot_meta: meta,
    };
    fail_point("image.install.before");
    fs::rename(&snapshot.path, disk.snapshot_dir.join(&pointer.file))?;
    fail_point("image.install.renamed");
    sync_directory(&disk.snapshot_dir)?;

    // Set the marker. From here on, `resume` completes the installation after a crash.
    let mut batch = WriteBatch::default();
    disk.database
        .put_meta(&mut batch, key::INSTALLING, &pointer)?;
    disk.database.write(batch)?;
    disk.database.sync()?;
    fail_point("image.install.marked");

    let applied = replace(disk, &pointer)?;
    fail_point("image.install.replaced");
    remove_older(disk, &pointer)?;
    *current = Some(pointer);
    Ok(applied)
}

/// Completes an installation that a crash interrupted.
pub(in crate::store) fn resume(disk: &Disk) -> io::Result<()> {
    let Some(pointer) = disk.database.meta::<SnapshotPointer>(key::INSTALLING)? else {
        return Ok(());
    };
    tracing::warn!(
        file = pointer.file,
        "resuming an interrupted Raft snapshot installation"
    );
    if !verify(&pointer.to_file(&disk.snapshot_dir))? {
        return Err(disk.corruption_error(format!(
            "Raft snapshot {} does not match its checksum",
            pointer.file
        )));
    }
    replace(disk, &pointer)?;
    *disk.snapshot.locked() = Some(pointer);
    Ok(())
}

/// Rewrites both columns from the snapshot and clears the marker. It is safe to repeat while the
/// marker is set.
fn replace(disk: &Disk, pointer: &SnapshotPointer) -> io::Result<AppliedRow> {
    let database = &disk.database;
    let mut batch = WriteBatch::default();
    for column in [STATE, JOURNAL] {
        batch.delete_range_cf(database.column(column)?, &[] as &[u8], AFTER_ALL);
    }
    let mut reader = Reader::open(&disk.snapshot_dir.join(&pointer.file))?;
    while let Some(row) = reader.next_row()? {
        batch.put_cf(database.column(row.column)?, row.key, row.value);
        if batch.size_in_bytes() > BATCH_BYTES {
            database.write(std::mem::take(&mut batch))?;
        }
    }
    // The last batch also updates the metadata and clears the marker.
    let previous = database
        .meta::<AppliedRow>(key::APPLIED)?
        .unwrap_or_default();
    let applied = reader.applied.installed_over(&previous);
    database.put_meta(&mut batch, key::APPLIED, &applied)?;
    database.put_meta(&mut batch, key::SNAPSHOT, pointer)?;
    database.delete_meta(&mut batch, key::INSTALLING)?;
    // Count the installation as the latest log append. This may overwrite the time of a concurrent
    // append, which is harmless because both are current.
    let mut times = disk.append_times();
    times.record_snapshot(applied.meta.last_log_id, disk.clock().now());
    times.put(database, &mut batch)?;
    fail_point("image.install.rows");
    database.write(batch)?;
    fail_point("image.install.written");
    database.sync()?;
    disk.set_append_times(times);
    disk.publish(&applied);
    Ok(applied)
}
