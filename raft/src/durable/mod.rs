//! Making files last through a power cut: bytes last once their file is synced, names once their directory is. This
//! crate syncs files nowhere else, so that tests see what was forgotten.

use std::fs::File;
use std::io;
use std::path::Path;

#[cfg(test)]
pub(crate) mod power;

pub(crate) fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()?;
    #[cfg(test)]
    power::file_synced(file)?;
    Ok(())
}

/// Whatever was created, renamed or removed in it lasts from now on.
pub(crate) fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()?;
    #[cfg(test)]
    power::directory_synced(dir)?;
    Ok(())
}
