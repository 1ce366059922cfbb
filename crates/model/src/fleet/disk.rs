//! The state of a disk on which a daemon cannot store its files.

use serde::{Deserialize, Serialize};

/// A directory that its daemon cannot write to. It is never replicated, because the host that
/// reports it may be unable to append to its log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    pub directory: String,
    pub cause: Cause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    #[error("is full ({} KiB free)", .free_bytes >> 10)]
    Full { free_bytes: u64 },
    #[error("has no free inodes")]
    NoInodes,
    #[error("is read-only")]
    ReadOnly,
}

impl Cause {
    /// A failed write releases its temporary file, so a full disk rarely has exactly no space.
    const FREE_BYTES_MIN: u64 = 256 << 10;

    /// Classifies the statistics of a file system. Returns `None` if it is writable.
    pub const fn classify(is_read_only: bool, free_bytes: u64, free_inodes: u64) -> Option<Self> {
        if is_read_only {
            Some(Self::ReadOnly)
        } else if free_bytes < Self::FREE_BYTES_MIN {
            Some(Self::Full { free_bytes })
        } else if free_inodes == 0 {
            Some(Self::NoInodes)
        } else {
            None
        }
    }
}
