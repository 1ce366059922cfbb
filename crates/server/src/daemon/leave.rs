//! Implements `node leave`, which deletes the daemon's state from this host. The database keeps
//! running. The configuration file is kept, so that the host can join again.

use std::collections::BTreeSet;
use std::{fs, io};

use aegis_updates_host::binary;
use aegis_updates_host::installation::marker;
use aegis_updates_host::process::lock::ExecutorLock;
use aegis_updates_host::storage::files;
use aegis_updates_host::storage::files::io_context;

use super::data_directory::DataDirectory;
use super::identity::Identity;
use crate::config::Config;

/// Removes the data directory, the control socket, staged releases and the ownership marker (the
/// file that names the managing cluster). Returns descriptions of the removed directory and marker
/// to show the user.
///
/// Fails if the daemon is running. Most of its file operations block.
pub async fn leave(config: &Config) -> Result<Vec<String>, String> {
    let dirs = DataDirectory::of(config);
    let describe = |error: files::Error| format!("{error}: {}", error.source);
    let loaded = Identity::load(&dirs.data_dir, &config.node.name);
    let Some(identity) = loaded.map_err(|error| error.to_string())? else {
        return Err(format!(
            "this host is not a member of a cluster (no member identity in {})",
            dirs.data_dir.display()
        ));
    };
    // A running daemon holds this lock, and holding it here keeps one from starting.
    let lock = ExecutorLock::try_acquire(&dirs.executor_lock());
    let _lock = lock.map_err(|error| {
        format!("stop the daemon on this host first; the database will keep running ({error})")
    })?;
    // Delete the staged release and the unused release directories.
    let install = config.database.install();
    let discarded = binary::discard(&install).await;
    discarded.map_err(|error| error.to_string())?;
    // The empty set and 0 mean that no directory is protected and no spare ones are kept.
    let pruned = binary::archive::release_dirs::prune(&install, &BTreeSet::new(), 0);
    pruned.map_err(|error| error.to_string())?;
    let binary_path = install.swap_path();
    marker::release(binary_path, &identity.cluster).map_err(|error| error.to_string())?;
    for path in [&dirs.data_dir, &config.node.control_socket] {
        let removed = if path.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        };
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(describe(io_context("remove", path)(error)));
            }
            _ => {}
        }
    }
    Ok(vec![
        dirs.data_dir.display().to_string(),
        format!("the ownership marker next to {}", binary_path.display()),
    ])
}
