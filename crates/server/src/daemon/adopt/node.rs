//! What `adopt --set-up` needs to know about a node.

use std::path::PathBuf;

use aegis_updates_host_managers::DetectedManager;
use aegis_updates_host_os::files;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::proc::executes;
use aegis_updates_host_release::{copy_running_binary, replace_with_copy};
use anyhow::anyhow;

use crate::config::Config;

/// A database that `adopt` found.
#[non_exhaustive]
pub struct DetectedNode {
    pub name: String,
    pub pid: u32,
    pub port: u16,
    pub user: String,
    /// The file that it is executing.
    pub binary: PathBuf,
    pub manager: DetectedManager,
    pub data_dir: Option<PathBuf>,
    pub is_aegis: bool,
    /// The path of its own copy of the binary, if it has yet to move there from a shared one.
    pub moves_to: Option<PathBuf>,
}

impl DetectedNode {
    /// Creates the node's own copy of a shared binary. Keeps a file that a daemon already manages.
    pub async fn copy_binary(&self, config: &Config) -> anyhow::Result<()> {
        if replace_with_copy(&config.database.install())? {
            return Ok(());
        }
        let path = &config.database.install_path;
        let is_own = path.canonicalize().is_ok_and(|path| path == self.binary);
        if config.database.shared_path.is_none() || is_own || executes(self.pid, path) {
            return Ok(());
        }
        // The copy from an interrupted run can be of a binary that was replaced since.
        if !marker::path(path).exists() {
            files::remove_durably(path)?;
        }
        copy_running_binary(self.pid, path)
            .await
            .map_err(|error| anyhow!(error))
    }
}
