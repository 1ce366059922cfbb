//! Identifies the member that owns a Raft store, and defines the errors that prevent a store from
//! opening.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The member that owns a store. It is written when the store is created and checked every time
/// that it is opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: String,
    pub member: u64,
    /// Incremented each time that the cluster is recovered after a permanent loss of its majority.
    pub incarnation: u64,
}

impl Identity {
    /// Returns the cluster name used in certificates. It includes the incarnation, so members of
    /// different incarnations reject each other.
    pub fn certificate_cluster_name(&self) -> String {
        match self.incarnation {
            // A cluster that has never been recovered uses its plain name.
            0 | 1 => self.cluster.clone(),
            incarnation => format!("{}.{incarnation}", self.cluster),
        }
    }
}

/// Whether the store is expected to exist already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// For a member that is initializing or joining a cluster. The store may be missing, or may
    /// have been created earlier with the same identity.
    MayBeNew,
    /// For an existing member. A missing or empty store is an error, because a member that reused
    /// its ID without its data would go back on the votes and entries that it acknowledged.
    MustExist,
}

/// Why a store was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The store must exist, but is missing or empty.
    #[error("the Raft store of {expected} is missing from {}; a member that lost its store cannot reuse its ID. Run `aegis-updates cluster remove NODE` on another member, then join this host again", .dir.display())]
    Empty { dir: PathBuf, expected: Identity },
    /// The store belongs to another member, cluster or incarnation.
    #[error("{} contains the Raft store of {found}, expected {expected}; configure the daemon with its own data directory", .dir.display())]
    Foreign {
        dir: PathBuf,
        expected: Identity,
        found: Identity,
    },
    /// A newer version wrote the store.
    #[error("{} was written by a newer version (store format {found}; this version supports up to {supported}); start the newer daemon", .dir.display())]
    NewerFormat {
        dir: PathBuf,
        found: u32,
        supported: u32,
    },
    /// The store is corrupt or locked by another process, or an I/O error occurred.
    #[error("failed to open the Raft store in {}: {reason}", .dir.display())]
    Unreadable { dir: PathBuf, reason: String },
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "member {} of cluster {} (incarnation {})",
            self.member, self.cluster, self.incarnation
        )
    }
}
