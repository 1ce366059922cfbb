//! Builds a Raft snapshot from a point-in-time view of the database, while entries continue to be
//! applied, and then makes it the current snapshot. A `SnapshotPointer` is the stored record that
//! names a snapshot's file. The `fail_point` labels, at which tests inject crashes, call a snapshot
//! an "image".

use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aegis_updates_fail_point::fail_point;
use openraft::storage::RaftSnapshotBuilder;
use tokio::sync::oneshot;

use super::super::columns::{JOURNAL, META, STATE, key};
use super::super::disk::Disk;
use super::super::state::AppliedRow;
use super::format::Writer;
use super::{SnapshotFile, SnapshotPointer, file_name, remove_older};
use crate::durable::sync_directory;
use crate::encoding::decode;
use crate::mutex::MutexExt as _;
use crate::platform::rocks::{IteratorMode, WriteBatch};
use crate::platform::{run_blocking, spawn_background};
use crate::store::RaftSnapshot;
use crate::types::Types;

/// A snapshot build that is running on a background thread.
pub(crate) struct Builder {
    result: Option<oneshot::Receiver<io::Result<SnapshotPointer>>>,
    disk: Arc<Disk>,
}

impl Builder {
    /// Starts the build. Returns once the thread has taken its view of the database, so that later
    /// entries are not included.
    pub(crate) async fn start(disk: Arc<Disk>) -> Self {
        let (view_taken_sender, view_taken) = oneshot::channel();
        let (sender, result) = oneshot::channel();
        let thread_disk = disk.clone();
        let spawned = spawn_background("raft-image", move || {
            let built = build(&thread_disk, view_taken_sender);
            // Release the database before sending the result, so that the receiver can close it.
            drop(thread_disk);
            // If openraft dropped the builder, the file is removed when the store is next opened.
            let _ = sender.send(built);
        });
        match spawned {
            Ok(()) => {
                // An error means that the thread failed before taking the view. `result` reports
                // why.
                let _ = view_taken.await;
                Self {
                    result: Some(result),
                    disk,
                }
            }
            Err(error) => {
                disk.database.fatal().trip(format_args!(
                    "failed to start a thread to build a Raft snapshot: {error}"
                ));
                Self { result: None, disk }
            }
        }
    }
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let stopped_error =
            || io::Error::other("the Raft snapshot builder stopped before it finished");
        let pointer = self
            .result
            .take()
            .ok_or_else(stopped_error)?
            .await
            .map_err(|_| stopped_error())??;
        let disk = self.disk.clone();
        let pointer = run_blocking(move || make_current(&disk, pointer))
            .await
            .map_err(io::Error::other)??;
        Ok(RaftSnapshot {
            meta: pointer.meta()?,
            snapshot: pointer.to_file(&self.disk.snapshot_dir),
        })
    }
}

/// Makes `pointer` the current snapshot, unless a newer one was installed in the meantime. The
/// pointer is synced before the old file is removed and before openraft purges the log.
fn make_current(disk: &Disk, pointer: SnapshotPointer) -> io::Result<SnapshotPointer> {
    let mut current = disk.snapshot.locked();
    if let Some(newer) = current.as_ref()
        && newer.snapshot_meta.last_log_id.map(|log_id| log_id.index)
            > pointer.snapshot_meta.last_log_id.map(|log_id| log_id.index)
    {
        return Ok(newer.clone());
    }
    let mut batch = WriteBatch::default();
    disk.database
        .put_meta(&mut batch, key::SNAPSHOT, &pointer)?;
    fail_point("image.adopt.before");
    disk.database.write(batch)?;
    disk.database.sync()?;
    fail_point("image.adopt.synced");
    remove_older(disk, &pointer)?;
    fail_point("image.adopt.swept");
    *current = Some(pointer.clone());
    Ok(pointer)
}

/// Writes the snapshot file, and treats any failure as fatal.
fn build(disk: &Disk, view_taken: oneshot::Sender<()>) -> io::Result<SnapshotPointer> {
    let result = write_snapshot_file(disk, view_taken);
    result.inspect_err(|error| {
        disk.database
            .fatal()
            .trip(format_args!("failed to build a Raft snapshot: {error}"))
    })
}

/// Writes the state and the journal to a temporary file, then syncs and renames it. Signals
/// `view_taken` as soon as later writes can no longer affect the contents.
fn write_snapshot_file(
    disk: &Disk,
    view_taken: oneshot::Sender<()>,
) -> io::Result<SnapshotPointer> {
    let database = disk.database.raw();
    let view = database.snapshot();
    disk.log_bytes.store(0, Ordering::Relaxed);
    // If the builder was dropped, the snapshot is not needed, but writing it is harmless.
    let _ = view_taken.send(());

    let applied = view
        .get_cf(disk.database.column(META)?, key::APPLIED)
        .map_err(io::Error::other)?;
    let applied: AppliedRow = applied
        .map(|row| decode("applied", &row))
        .transpose()?
        .unwrap_or_default();
    let name = file_name(&applied.meta);
    let temp_path = disk.snapshot_dir.join(format!("{name}.building"));
    fail_point("image.build.before");
    let mut writer = Writer::new(File::create(&temp_path)?, &applied)?;
    for column in [STATE, JOURNAL] {
        for row in view.iterator_cf(disk.database.column(column)?, IteratorMode::Start) {
            let (row_key, value) = row.map_err(io::Error::other)?;
            writer.write_row(column, &row_key, &value)?;
        }
    }
    fail_point("image.build.written");
    let (bytes, sha256) = writer.finish()?;
    fail_point("image.build.synced");
    fs::rename(&temp_path, disk.snapshot_dir.join(&name))?;
    fail_point("image.build.renamed");
    sync_directory(&disk.snapshot_dir)?;
    Ok(SnapshotPointer {
        file: name,
        bytes,
        sha256,
        snapshot_meta: applied.meta,
    })
}
