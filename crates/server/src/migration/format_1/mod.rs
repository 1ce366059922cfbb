//! Migrates a data directory in stored format 1. The daemon does so before it opens anything else:
//!
//! 1. It converts the Raft store, whose rows have other names in this format.
//! 2. It converts the ledger and the CA key file.
//! 3. It stops the old supervisor and records the database's process for the new one.
//! 4. It removes `resident/`, the old supervisor's directory, which only format 1 has.
//!
//! Every step can be repeated, and `resident/` is removed last, so a daemon that is killed at any
//! point resumes at its next start.

mod convert;
mod supervisor;

use std::path::Path;
use std::{fs, io};

use aegis_updates_host::LedgerFile;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{ExecutorLock, files, json_file};
use aegis_updates_node::host_machine::Ledger;
use aegis_updates_raft::store::Identity;
use serde_json::Value;

pub(crate) use self::convert::parse_fact;
pub(super) use self::convert::rename_command;
use super::Error;
use crate::daemon::own_files::OwnDirectory;

/// The supervisor's directory in format 1.
const OLD_SUPERVISOR_DIR: &str = "resident";

/// The parts of a data directory that the migration changes.
pub(crate) struct HostPaths<'a> {
    pub data_dir: &'a Path,
    pub raft: &'a Path,
    pub ledger: &'a Path,
    pub tls: &'a Path,
    pub supervisor: &'a Path,
    /// The lock file that a running daemon holds.
    pub executor_lock: &'a Path,
}

/// Whether the data directory is in format 1, or its migration was interrupted.
pub(crate) fn is_needed(data_dir: &Path) -> bool {
    let directory = OwnDirectory::root(data_dir).join(OLD_SUPERVISOR_DIR);
    data_dir.join(OLD_SUPERVISOR_DIR).is_dir() && !directory.is_foreign()
}

/// Migrates a data directory. `member` is `None` if the host has not joined a cluster. Blocking.
pub(crate) fn run(paths: &HostPaths<'_>, member: Option<Identity>) -> Result<(), Error> {
    let _lock = ExecutorLock::try_acquire(paths.executor_lock)?;
    tracing::info!(directory = %paths.data_dir.display(), "migrating from stored format 1");
    // Converted before the first write, so that a damaged ledger leaves the directory unchanged.
    let ledger = read_ledger(paths.ledger)?;
    if let Some(member) = member {
        super::convert_store_with(paths.raft, member, convert::state)?;
    }
    // Format 2 no longer uses this file.
    files::remove_durably(&paths.raft.join("acknowledged"))?;
    if let Some(ledger) = ledger {
        LedgerFile::new(paths.ledger, paths.supervisor).save(&ledger)?;
    }
    add_certificate_to_ca_key(paths.tls)?;
    let old_supervisor_dir = paths.data_dir.join(OLD_SUPERVISOR_DIR);
    supervisor::take_over(&old_supervisor_dir, paths.supervisor)?;
    let root = OwnDirectory::root(paths.data_dir);
    root.join(OLD_SUPERVISOR_DIR).remove(&[])?;
    files::sync_parent(&old_supervisor_dir)?;
    tracing::info!("the data directory is migrated");
    Ok(())
}

/// Returns the converted ledger, or `None` if there is none or it is already converted.
fn read_ledger(directory: &Path) -> Result<Option<Ledger>, files::Error> {
    let path = directory.join("ledger.json");
    let stored = json_file::read::<Value>(&path)?;
    // Only a format 2 ledger has a checksum.
    let unconverted = stored.filter(|ledger| ledger.get("sha256").is_none());
    let converted = unconverted.map(convert::ledger).transpose();
    converted.map_err(|error| io_context("migrate", &path)(io::Error::other(error)))
}

/// In format 1, `ca.key` holds only the key. It now holds the CA's certificate, then the key.
fn add_certificate_to_ca_key(tls: &Path) -> Result<(), files::Error> {
    let path = tls.join("ca.key");
    let key = files::read_if_present(&path)?;
    let Some(key) = key.filter(|key| !key.starts_with(b"-----BEGIN CERTIFICATE")) else {
        return Ok(());
    };
    let certificate_path = tls.join("ca.pem");
    let certificate = fs::read(&certificate_path).map_err(io_context("read", &certificate_path))?;
    files::write_durably(&path, &[certificate, key].concat(), 0o600)
}
