//! Stores the ledger, the host's durable record of its progress in an update. The host state machine
//! defines the ledger's contents.
//!
//! The ledger is a JSON file with a second copy (a mirror), so that one intact copy remains after any
//! crash.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_os::{MirroredFile, MutexExt as _, files};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_node::host_machine::Ledger;

use crate::supervisor;

/// Reads and writes the ledger, and updates the *allowlist* from it. The allowlist is a separate file that
/// names the binaries which the supervisor, the built-in process manager, may start.
#[derive(Debug, Clone)]
pub struct LedgerFile {
    file: Arc<Mutex<MirroredFile>>,
    supervisor_dir: PathBuf,
    /// The allowlist as this daemon last wrote it, so that an unchanged list is not written and synced
    /// again. It starts empty to force one write, because an earlier daemon may not have synced the file.
    allowed: Arc<Mutex<Vec<Digest>>>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}: {cause}", cause = .0.source)]
    Io(files::Error),
    #[error(
        "the ledger {} belongs to node {owner}; give this node its own data directory",
        .path.display()
    )]
    Foreign { path: PathBuf, owner: NodeName },
}

impl LedgerFile {
    pub fn new(ledger_dir: &Path, supervisor_dir: &Path) -> Self {
        Self {
            file: Arc::new(Mutex::new(MirroredFile::new(
                ledger_dir.join("ledger.json"),
            ))),
            supervisor_dir: supervisor_dir.to_owned(),
            allowed: Arc::default(),
        }
    }

    pub(crate) fn supervisor_dir(&self) -> &Path {
        &self.supervisor_dir
    }

    /// Returns the path of another file in the ledger's directory.
    pub(crate) fn sibling(&self, name: &str) -> PathBuf {
        let file = self.file.locked();
        file.path().with_file_name(name)
    }

    /// Loads the ledger of `node`, or returns a new one if there is no file. Fails if the stored ledger
    /// belongs to another node.
    ///
    /// Also fails if both copies are damaged, instead of starting with an empty ledger. The ledger records
    /// the newest generation, the counter that increases with each of the node's intents. Without that
    /// number, the host could act on an outdated intent.
    pub fn load(&self, node: &NodeName) -> Result<Ledger, Error> {
        let file = self.file.locked();
        let Some(ledger) = file.read::<Ledger>().map_err(Error::Io)? else {
            return Ok(Ledger::new(node.clone()));
        };
        if ledger.node == *node {
            Ok(ledger)
        } else {
            Err(Error::Foreign {
                path: file.path().to_owned(),
                owner: ledger.node,
            })
        }
    }

    /// Saves the ledger durably, and rewrites the allowlist if the binaries that may start have changed.
    ///
    /// The allowlist is written first. Once the ledger is saved, the host may stop the database, and the
    /// supervisor must then already be allowed to start the next binary.
    pub fn save(&self, ledger: &Ledger) -> Result<(), files::Error> {
        let startable = ledger.startable_binaries();
        let mut allowed = self.allowed.locked();
        // `startable` is empty until some binary has run healthily. No allowlist is written then, and
        // without one the supervisor starts any installed binary.
        if !startable.is_empty() && *allowed != startable {
            fail_point("ledger.allowed.before");
            supervisor::write_allowlist(&self.supervisor_dir, &startable)?;
            fail_point("ledger.allowed.after");
            *allowed = startable;
        }
        drop(allowed);
        let mut file = self.file.locked();
        fail_point("ledger.save.before");
        file.write(ledger)?;
        fail_point("ledger.save.after");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::plans::spec::Binary;

    use super::*;

    #[test]
    fn ledger_round_trips_and_rejects_another_node() {
        let directory = tempfile::tempdir().unwrap();
        let file = LedgerFile::new(directory.path(), directory.path());
        let name: NodeName = "node-1".parse().unwrap();
        let mut ledger = file.load(&name).unwrap();
        ledger.reports.sequence = 7;
        file.save(&ledger).unwrap();
        assert_eq!(file.load(&name).unwrap(), ledger);

        let is_allowlisted = |content: &[u8]| {
            let entries = std::fs::read_dir(directory.path()).unwrap();
            let mut files = entries.map(|entry| std::fs::read_to_string(entry.unwrap().path()));
            files.any(|text| text.unwrap().contains(&Digest::of(content).to_string()))
        };
        // Each new last good binary reaches the allowlist. The ledger files are removed first,
        // because they also contain the digest.
        for binary in [b"one", b"two"] {
            ledger.binaries.last_good = Some(Binary {
                version: "1.0.0".to_owned(),
                digest: Digest::of(binary),
            });
            file.save(&ledger).unwrap();
            std::fs::remove_file(directory.path().join("ledger.json")).unwrap();
            std::fs::remove_file(directory.path().join("ledger.json.mirror")).unwrap();
            assert!(
                is_allowlisted(binary),
                "the allowlist must contain the last good binary"
            );
            file.save(&ledger).unwrap();
        }
        let other: NodeName = "node-2".parse().unwrap();
        assert!(matches!(file.load(&other), Err(Error::Foreign { .. })));
        // The ledger survives damage to one copy, but not to both.
        std::fs::write(directory.path().join("ledger.json"), b"{").unwrap();
        assert_eq!(file.load(&name).unwrap(), ledger);
        std::fs::write(directory.path().join("ledger.json.mirror"), b"{").unwrap();
        assert!(matches!(file.load(&name), Err(Error::Io(_))));
    }
}
