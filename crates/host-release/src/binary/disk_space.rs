//! Checks that a directory is writable and has enough free bytes and inodes. These checks reserve
//! no space and delete nothing.

use std::fmt;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::errno_context;
use aegis_updates_host_os::{DiskSpace, free_space};
use rustix::fs::Access;

use super::Error;

/// Fails if files cannot be created in `directory`. This is a separate check because a read-only
/// file system also reports free space.
pub fn require_writable(directory: &Path) -> Result<(), Error> {
    rustix::fs::access(directory, Access::WRITE_OK | Access::EXEC_OK)
        .map_err(errno_context("write to", directory))
        .map_err(Error::Applying)
}

/// Fails if `directory` has fewer free bytes or inodes than requested.
pub fn require_space(directory: &Path, bytes: u64, inodes: u64) -> Result<(), Error> {
    let free = free_space(directory).map_err(Error::Staging)?;
    if free.bytes >= bytes && free.inodes >= inodes {
        return Ok(());
    }
    Err(Error::NoSpace(SpaceShortage {
        directory: directory.to_owned(),
        needed: DiskSpace { bytes, inodes },
        free,
    }))
}

/// The details of a failed disk space check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceShortage {
    pub directory: PathBuf,
    pub needed: DiskSpace,
    pub free: DiskSpace,
}

impl fmt::Display for SpaceShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            directory,
            needed,
            free,
        } = self;
        write!(
            f,
            "not enough disk space in {}: {} bytes and {} inodes are free, but {} bytes and {} inodes are needed; \
             free up space",
            directory.display(),
            free.bytes,
            free.inodes,
            needed.bytes,
            needed.inodes
        )
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::failure::Class;

    use super::*;

    #[test]
    fn shortage_reports_the_free_space() {
        let directory = tempfile::tempdir().unwrap();
        require_space(directory.path(), 1, 1).unwrap();
        let error = require_space(directory.path(), u64::MAX, 1).unwrap_err();
        assert_eq!(error.class(), Class::DiskFull);
        assert!(
            matches!(&error, Error::NoSpace(shortage) if shortage.free.bytes > 0),
            "{error}"
        );
    }

    #[test]
    #[ignore = "needs a file system that counts inodes: cargo xtask test --real"]
    fn inodes_are_checked_separately_from_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let inodes = free_space(directory.path()).unwrap().inodes;
        assert_ne!(inodes, u64::MAX, "this file system counts no inodes");
        let error = require_space(directory.path(), 1, u64::MAX).unwrap_err();
        assert!(matches!(error, Error::NoSpace(_)), "{error}");
    }
}
