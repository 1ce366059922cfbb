//! The files in the data directory that record this host's cluster membership.
//!
//! `member.json` holds its identity, and `joining.json` holds a join in progress. Each is written
//! before the step that it describes, so that after a crash the host resumes with the same identity
//! instead of creating another.

use std::path::{Path, PathBuf};

use aegis_updates_cluster::state_machine::commands::FormCluster;
use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{ExecutorLock, files, json_file};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_raft::store;
use anyhow::{anyhow, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::data_directory::DataDirectory;

/// The contents of `member.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: String,
    pub member: MemberId,
    /// Starts at 1 and increases with each `cluster recover`.
    pub incarnation: u64,
    pub node: NodeName,
    /// The command that creates the cluster. Set by `cluster init`, and cleared once it is
    /// committed.
    pub founding: Option<FormCluster>,
    /// Whether this member has been part of the Raft group. If so, a missing store is an error.
    pub established: bool,
    /// Set by `cluster recover`, and cleared once the recovery is committed.
    #[serde(default)]
    pub recovered: bool,
}

/// The contents of `joining.json`, saved before the join request so that a retry is recognized as
/// the same host. It contains a private key, so it does not implement `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingJoin {
    /// A random value by which the cluster recognizes a retry of the same join.
    pub nonce: Digest,
    pub csr_pem: String,
    pub key_pem: String,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}: {cause}", cause = .0.source)]
    Io(files::Error),
    /// The data directory belongs to another node.
    #[error("{} belongs to node {owner}; set node.data_dir to a separate directory for this node", .path.display())]
    Foreign { path: PathBuf, owner: NodeName },
}

impl Identity {
    /// Loads the identity of a member whose daemon is stopped. The lock keeps one from starting.
    pub(super) fn lock_stopped(
        dirs: &DataDirectory,
        node: &NodeName,
    ) -> anyhow::Result<(Self, ExecutorLock)> {
        let Some(identity) = Self::load(&dirs.data_dir, node)? else {
            let path = dirs.data_dir.display();
            bail!("this host is not a member of a cluster (no member identity in {path})");
        };
        let lock = ExecutorLock::try_acquire(&dirs.executor_lock()).map_err(|error| {
            anyhow!("stop the daemon on this host first; the database will keep running ({error})")
        })?;
        Ok((identity, lock))
    }

    /// Reads `member.json`. Returns `None` if this host is not a member of a cluster.
    pub fn load(data_dir: &Path, node: &NodeName) -> Result<Option<Self>, Error> {
        let path = path(data_dir);
        let Some(identity) = read::<Self>(&path)? else {
            return Ok(None);
        };
        if identity.node == *node {
            Ok(Some(identity))
        } else {
            let owner = identity.node;
            Err(Error::Foreign { path, owner })
        }
    }

    /// Returns the identity in the form that the Raft store uses.
    pub fn store(&self) -> store::Identity {
        store::Identity {
            cluster: self.cluster.clone(),
            member: self.member.0,
            incarnation: self.incarnation,
        }
    }

    pub fn save(&self, data_dir: &Path) -> Result<(), Error> {
        fail_point("identity.before");
        write(&path(data_dir), self)?;
        fail_point("identity.after");
        Ok(())
    }
}

impl PendingJoin {
    pub(crate) fn load(data_dir: &Path) -> Result<Option<Self>, Error> {
        read(&pending_join_path(data_dir))
    }

    pub(crate) fn save(&self, data_dir: &Path) -> Result<(), Error> {
        fail_point("joining.before");
        write(&pending_join_path(data_dir), self)?;
        fail_point("joining.after");
        Ok(())
    }

    /// Deletes the file after a successful join, when the nonce and the copy of the key are no
    /// longer needed.
    pub(crate) fn remove(data_dir: &Path) -> Result<(), Error> {
        fail_point("joining.forget");
        files::remove_durably(&pending_join_path(data_dir)).map_err(Error::Io)
    }
}

pub(super) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("member.json")
}

fn pending_join_path(data_dir: &Path) -> PathBuf {
    data_dir.join("joining.json")
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    json_file::read(path).map_err(Error::Io)
}

fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), Error> {
    json_file::write(path, value).map_err(Error::Io)
}
