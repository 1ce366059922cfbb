//! Simulates power loss for tests by recording every fsync. A directory keeps the entries that it
//! had at its last sync, and each file keeps the length that it had at its last sync.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::SystemTime;

use crate::mutex::MutexExt as _;

/// Identifies a file across renames. The creation time distinguishes files that reuse an inode.
type FileId = (u64, Option<SystemTime>);

static SYNCED: Mutex<Synced> = Mutex::new(Synced {
    file_lengths: BTreeMap::new(),
    directories: BTreeMap::new(),
});

/// The length of each file and the entries of each directory, as of their last sync.
struct Synced {
    file_lengths: BTreeMap<FileId, u64>,
    directories: BTreeMap<PathBuf, BTreeMap<OsString, FileId>>,
}

pub(super) fn record_file_sync(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    synced()
        .file_lengths
        .insert(file_id(&metadata), metadata.len());
    Ok(())
}

pub(super) fn record_directory_sync(dir: &Path) -> io::Result<()> {
    let names = names(dir)?;
    synced().directories.insert(dir.to_owned(), names);
    Ok(())
}

/// Copies into `to` what would remain of `from` after a power loss now. Files removed since the
/// last sync are not restored.
pub(crate) fn copy_after_power_loss(from: &Path, to: &Path) -> io::Result<()> {
    let current_names = names(from)?;
    let synced = synced();
    for (name, file) in synced.directories.get(from).into_iter().flatten() {
        let Some((current_name, _)) = current_names.iter().find(|(_, other)| *other == file) else {
            continue;
        };
        let mut bytes = fs::read(from.join(current_name))?;
        let synced_len = synced.file_lengths.get(file).copied().unwrap_or(0);
        bytes.truncate(usize::try_from(synced_len).unwrap_or(usize::MAX));
        fs::write(to.join(name), bytes)?;
    }
    Ok(())
}

fn synced() -> MutexGuard<'static, Synced> {
    SYNCED.locked()
}

fn names(dir: &Path) -> io::Result<BTreeMap<OsString, FileId>> {
    let mut names = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata() {
            // Another thread renamed or removed it after the listing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            metadata => drop(names.insert(entry.file_name(), file_id(&metadata?))),
        }
    }
    Ok(names)
}

fn file_id(metadata: &Metadata) -> FileId {
    (metadata.ino(), metadata.created().ok())
}
