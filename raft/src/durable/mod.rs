//! The crate's fsync helpers. A file's contents survive power loss once the file is synced, and its
//! name once its directory is synced.
//!
//! All file syncs outside RocksDB go through this module, so that tests can record them and detect
//! a missing one.

use std::fs::File;
use std::io;
use std::path::Path;

// Records the syncs, to simulate power loss in tests.
#[cfg(test)]
pub(crate) mod power;

pub(crate) fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()?;
    #[cfg(test)]
    power::record_file_sync(file)?;
    Ok(())
}

/// Makes all earlier file creations, renames and removals in `dir` durable.
pub(crate) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()?;
    #[cfg(test)]
    power::record_directory_sync(dir)?;
    Ok(())
}
