//! Raft snapshots. A snapshot is one checksummed file with the rows of the application's state and
//! journal at one log index. It is always streamed and never held in memory.
//!
//! `build` writes a snapshot from the database, `receive` assembles one from the leader's chunks,
//! and `install` replaces the stored rows with its contents. `format` defines the file layout. A
//! `SnapshotPointer` in the `meta` column names the current file.
//!
//! Stored file names, keys, URL paths and fail point labels call a snapshot an "image".

mod build;
mod format;
mod install;
#[cfg(test)]
mod malformed_tests;
#[cfg(all(test, feature = "testing"))]
mod power_cut;
mod receive;
#[cfg(feature = "testing")]
pub mod rows;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

pub(super) use self::build::Builder;
pub(super) use self::install::{install, resume, state_rows};
pub(crate) use self::receive::{Chunk, ReceiveError, SnapshotReceiver};
use super::disk::Disk;
use crate::mutex::MutexExt as _;
use crate::types::{SnapshotMeta, SnapshotMetaRecord};

/// Describes the current snapshot file. It is stored in the `meta` column.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotPointer {
    pub(crate) file: String,
    pub(crate) bytes: u64,
    pub(crate) sha256: [u8; 32],
    #[serde(rename = "covered")]
    pub(crate) snapshot_meta: SnapshotMetaRecord,
}

/// A snapshot file on the local disk. openraft passes it between the state machine and the network.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) sha256: [u8; 32],
}

impl SnapshotPointer {
    pub(super) fn meta(&self) -> io::Result<SnapshotMeta> {
        self.snapshot_meta.clone().try_into()
    }

    pub(super) fn to_file(&self, dir: &Path) -> SnapshotFile {
        SnapshotFile {
            path: dir.join(&self.file),
            bytes: self.bytes,
            sha256: self.sha256,
        }
    }
}

/// Reads the whole file and returns whether its length and checksum match.
pub(crate) fn verify(snapshot: &SnapshotFile) -> io::Result<bool> {
    let (bytes, sha256) = format::digest(&snapshot.path)?;
    Ok(bytes == snapshot.bytes && sha256 == snapshot.sha256)
}

/// Removes every file except the current snapshot. If that one is missing or corrupt, also deletes
/// its pointer, so that openraft builds a new snapshot from the intact state.
pub(super) fn clean_up(disk: &Disk) -> io::Result<()> {
    let mut current = disk.snapshot();
    if let Some(pointer) = &current
        && !verify(&pointer.to_file(&disk.snapshot_dir)).unwrap_or(false)
    {
        tracing::error!(
            file = pointer.file,
            "the Raft snapshot on disk is corrupt or missing; a new one will be built"
        );
        let mut batch = crate::platform::rocks::WriteBatch::default();
        disk.database
            .delete_meta(&mut batch, super::columns::key::SNAPSHOT)?;
        disk.database.write(batch)?;
        disk.database.sync()?;
        *disk.snapshot.locked() = None;
        current = None;
    }
    remove_all_but(
        &disk.snapshot_dir,
        current.as_ref().map(|pointer| pointer.file.as_str()),
    )
}

fn remove_all_but(dir: &Path, keep: Option<&str>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        let extension = path.extension().and_then(|it| it.to_str());
        let is_snapshot = matches!(extension, Some("image" | "building" | "arriving"));
        if is_snapshot && entry.file_name().to_str() != keep {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Removes all finished snapshots except `current`, but not files that are being received or built.
/// A transfer of a removed file fails at its next chunk and restarts with the current snapshot.
fn remove_older(disk: &Disk, current: &SnapshotPointer) -> io::Result<()> {
    for entry in fs::read_dir(&disk.snapshot_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.ends_with(".image") && name != current.file {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the file name for a snapshot. Snapshots with the same last log ID have the same
/// contents.
fn file_name(meta: &SnapshotMetaRecord) -> String {
    match meta.last_log_id {
        Some(log_id) => format!("{:020}-{}.image", log_id.index, log_id.term),
        None => "empty.image".to_owned(),
    }
}
