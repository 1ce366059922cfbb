//! Whose store a directory holds, and why one is not opened. Nothing is read from disk here.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Whose store this is. Written when the store is made and compared at every open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: String,
    pub member: u64,
    /// Grows when a cluster is recovered after losing its majority for good.
    pub incarnation: u64,
}

impl Identity {
    /// What certificates name as the cluster: members of two incarnations are strangers to each other.
    pub fn group(&self) -> String {
        match self.incarnation {
            0 | 1 => self.cluster.clone(),
            later => format!("{}.{later}", self.cluster),
        }
    }
}

/// What the caller knows about the store it opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// A member that forms or joins: the store may be absent, or be one that the same identity began.
    MayBeNew,
    /// A member that has been part of the cluster: an absent or empty store is an error, because an
    /// emptied member under its old id would take back what it acknowledged.
    MustExist,
}

/// Why a store was not opened.
#[derive(Debug)]
pub enum OpenError {
    /// There is no store under an identity that had one.
    Empty { dir: PathBuf, expected: Identity },
    /// The store belongs to somebody else.
    Foreign {
        dir: PathBuf,
        expected: Identity,
        found: Identity,
    },
    /// A newer version wrote it.
    NewerFormat {
        dir: PathBuf,
        found: u32,
        supported: u32,
    },
    /// It cannot be read: damage, another process holding it, or an input/output error.
    Unreadable { dir: PathBuf, reason: String },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty { dir, expected } => write!(
                f,
                "the Raft store of {expected} is missing from {}; a member that lost its store cannot reuse its ID. Run `aegis-updates cluster remove NODE` on another member, then join this host again",
                dir.display()
            ),
            Self::Foreign {
                dir,
                expected,
                found,
            } => {
                write!(
                    f,
                    "{} contains the Raft store of {found}, expected {expected}; configure the daemon with its own data directory",
                    dir.display()
                )
            }
            Self::NewerFormat {
                dir,
                found,
                supported,
            } => write!(
                f,
                "{} was written by a newer version (store format {found}; this version supports up to {supported}); start the newer daemon",
                dir.display()
            ),
            Self::Unreadable { dir, reason } => write!(
                f,
                "failed to open the Raft store in {}: {reason}",
                dir.display()
            ),
        }
    }
}

impl std::error::Error for OpenError {}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "member {} of cluster {} (incarnation {})",
            self.member, self.cluster, self.incarnation
        )
    }
}
