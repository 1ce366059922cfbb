//! Rolls back nodes of a finished plan, or restores a single binary.
//!
//! [`rollback_node`] and [`rollback_nodes`] ask the daemons to run a rollback plan, which drains
//! and restarts each database. [`restore_backup`] only replaces a local file, and needs no daemon.
//!
//! ```
//! use aegis_updates::orchestrator::{ClusterNode, Error, UpdateOrchestrator};
//! use aegis_updates::rollback::rollback_node;
//!
//! async fn undo(node: &ClusterNode) -> Result<(), Error> {
//!     let orchestrator = UpdateOrchestrator::new("/usr/local/bin/aegis-server", "/var/lib/aegis");
//!     rollback_node(&orchestrator, "p-17", node).await
//! }
//! ```

use std::path::Path;

use aegis_updates_host_release::{apply_binary, is_durably_installed, prepare};

pub use crate::binary::{Applied, BinaryError, Digest};
use crate::orchestrator::{self, ClusterNode, UpdateOrchestrator};

/// Atomically replaces the binary at `install_path` with a copy of `backup`.
///
/// If the installed binary already has the `expected` digest, nothing changes. A running process
/// keeps executing the replaced binary until it is restarted.
///
/// # Errors
///
/// Returns an error if the backup's SHA-256 digest is not `expected`, or if [`prepare`] or
/// [`apply_binary`] fails for another reason.
pub async fn restore_backup(
    backup: &Path,
    install_path: &Path,
    expected: &Digest,
) -> Result<Applied, BinaryError> {
    if is_durably_installed(install_path, expected).await? {
        return Ok(Applied::AlreadyInstalled);
    }
    let prepared = prepare(backup, install_path, expected).await?;
    apply_binary(&prepared).await
}

/// Rolls back one node of a finished plan, and waits until it is healthy on its previous binary.
///
/// # Errors
///
/// Returns the same errors as [`rollback_nodes`].
pub async fn rollback_node(
    orchestrator: &UpdateOrchestrator,
    plan_id: &str,
    node: &ClusterNode,
) -> Result<(), orchestrator::Error> {
    rollback_nodes(orchestrator, plan_id, std::slice::from_ref(node)).await
}

/// Rolls back several nodes of a finished plan, and waits until all of them are healthy on their
/// previous binaries. The leader's node is rolled back last.
///
/// # Errors
///
/// Returns the daemon's error if it rejects the rollback, such as `unknown_plan` or
/// `nothing_to_roll_back`. Returns `plan_failed`, `plan_rolled_back`, `plan_cancelled` or
/// `plan_paused` if the rollback plan does not complete, and `plan_lost_data` if it completes with a loss.
pub async fn rollback_nodes(
    orchestrator: &UpdateOrchestrator,
    plan_id: &str,
    nodes: &[ClusterNode],
) -> Result<(), orchestrator::Error> {
    orchestrator.roll_back(plan_id, nodes).await
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn restore_is_idempotent_and_rejects_a_wrong_digest() {
        let directory = tempfile::tempdir().unwrap();
        let (backup, install_path) = (
            directory.path().join("old"),
            directory.path().join("database"),
        );
        fs::write(&backup, b"the old binary").unwrap();
        fs::write(&install_path, b"the new binary").unwrap();
        fs::set_permissions(&install_path, fs::Permissions::from_mode(0o750)).unwrap();
        let old = Digest::of(b"the old binary");

        let other = Digest::of(b"another binary");
        let rejected = restore_backup(&backup, &install_path, &other).await;
        assert!(rejected.is_err(), "{rejected:?}");
        assert_eq!(fs::read(&install_path).unwrap(), b"the new binary");

        let restored = restore_backup(&backup, &install_path, &old).await;
        assert_eq!(restored.unwrap(), Applied::Renamed);
        assert_eq!(fs::read(&install_path).unwrap(), b"the old binary");
        let mode = fs::metadata(&install_path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o750);
        let again = restore_backup(&backup, &install_path, &old).await;
        assert_eq!(again.unwrap(), Applied::AlreadyInstalled);
        // No temporary file is left behind.
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}
