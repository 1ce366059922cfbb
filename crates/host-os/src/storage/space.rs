//! Reads the free space of a file system.

use std::path::Path;

use crate::storage::files::Error;
use crate::storage::files::errno_context;

/// An amount of disk space, in bytes and inodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub bytes: u64,
    /// `u64::MAX` if the file system has no inode limit.
    pub inodes: u64,
}

/// Returns the space that is available to an unprivileged process in `directory`.
pub fn free_space(directory: &Path) -> Result<DiskSpace, Error> {
    let stats = rustix::fs::statvfs(directory)
        .map_err(errno_context("check the free space in", directory))?;
    Ok(DiskSpace {
        bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        inodes: if stats.f_files == 0 {
            u64::MAX
        } else {
            stats.f_favail
        },
    })
}
