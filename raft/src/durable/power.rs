//! What a power cut leaves of a directory: the names that it had when it was synced last, and of each file the bytes that
//! it had when that was.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;

/// A file under whatever name: an inode is used again, but not with the same time of birth.
type Id = (u64, Option<SystemTime>);

static SYNCED: Mutex<Synced> = Mutex::new(Synced {
    bytes: BTreeMap::new(),
    names: BTreeMap::new(),
});

struct Synced {
    bytes: BTreeMap<Id, u64>,
    names: BTreeMap<PathBuf, BTreeMap<OsString, Id>>,
}

pub(super) fn file_synced(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    synced().bytes.insert(id(&metadata), metadata.len());
    Ok(())
}

pub(super) fn directory_synced(dir: &Path) -> io::Result<()> {
    let names = names(dir)?;
    synced().names.insert(dir.to_owned(), names);
    Ok(())
}

/// Makes `to` what a power cut would leave of `from` now. A file that was removed since the last sync is gone.
pub(crate) fn cut(from: &Path, to: &Path) -> io::Result<()> {
    let here = names(from)?;
    let synced = synced();
    for (name, file) in synced.names.get(from).into_iter().flatten() {
        let Some((now, _)) = here.iter().find(|(_, other)| *other == file) else {
            continue;
        };
        let mut bytes = fs::read(from.join(now))?;
        let kept = synced.bytes.get(file).copied().unwrap_or(0);
        bytes.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        fs::write(to.join(name), bytes)?;
    }
    Ok(())
}

fn synced() -> MutexGuard<'static, Synced> {
    SYNCED.lock().unwrap_or_else(PoisonError::into_inner)
}

fn names(dir: &Path) -> io::Result<BTreeMap<OsString, Id>> {
    let mut names = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.metadata() {
            // Another thread renamed or removed it after the listing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            metadata => drop(names.insert(entry.file_name(), id(&metadata?))),
        }
    }
    Ok(names)
}

fn id(metadata: &Metadata) -> Id {
    (metadata.ino(), metadata.created().ok())
}
