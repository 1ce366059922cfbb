//! Gathers the facts about a binary file that several nodes of this host share: its content, and
//! what each of those nodes runs.
//!
//! Each node has its own daemon, which publishes a report (`Sharer`) in a file and reads those of the
//! others. The report includes the daemon's `History`, which is also stored durably. The history records
//! the contents that the shared file has held, and the node's *settled* binary: the one that the node has
//! started and is staying on, with no update or rollback pending.
//!
//! The shared file should hold the *highest* binary, which is the settled binary with the newest version,
//! because an older binary may not read a newer one's data. This module only gathers the facts, and its
//! caller replaces the file.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::io_failure;
use aegis_updates_host_os::{DigestCache, json_file, proc, run_blocking, since_boot_ms};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::shared_binary::{History, Sharer, highest};

use super::{SharedFile, State};
use crate::executor::latest::Latest;
use crate::executor::{Executor, HostPaths};
use crate::shared_binary::{Neighbor, servers};

const HISTORY_FILE: &str = "shared-binary.json";

/// The shared file and its nodes at one moment.
pub(super) struct Survey {
    /// The digest of the shared file's content.
    pub file: Digest,
    /// The *members*: the nodes that use the file and belong to a cluster, including this node.
    members: Vec<Neighbor>,
    /// The members' reports, in the same order. A report is `None` if its daemon is not running or has not
    /// published recently.
    pub sharers: Vec<(NodeName, Option<Sharer>)>,
}

impl Survey {
    fn reports(&self) -> impl Iterator<Item = &Sharer> {
        self.sharers.iter().flat_map(|(_, report)| report)
    }

    /// Returns the binaries that nodes are being updated or rolled back to.
    pub(super) fn targets(&self) -> impl Iterator<Item = Digest> {
        self.reports().filter_map(|it| it.updating_to)
    }

    /// Whether any of the nodes is in a plan.
    pub(super) fn has_plan(&self) -> bool {
        self.reports()
            .any(|it| it.is_in_plan || it.updating_to.is_some())
    }

    /// Returns the highest binary, and the first member that has settled on it.
    pub(super) fn highest(&self) -> Option<(&Binary, &Neighbor)> {
        let binary = highest(self.file, &self.sharers)?;
        let runs_it = |it: &Sharer| it.history.settled.as_ref() == Some(binary);
        let mut sharers = self.sharers.iter();
        let index = sharers.position(|(_, it)| it.as_ref().is_some_and(runs_it))?;
        Some((binary, self.members.get(index)?))
    }

    /// Whether this `node`, whose report is `own`, must write the highest binary to the shared file or
    /// report why it cannot. That duty falls to the first member that has settled on the highest binary. It
    /// also falls to any node that has settled on it and is still finishing its update, because that update
    /// waits for the replacement.
    pub(super) fn is_responsible(&self, node: &NodeName, own: &Sharer) -> bool {
        let Some((binary, first)) = self.highest() else {
            return false;
        };
        first.name == *node
            || (own.updating_to.is_some() && own.history.settled.as_ref() == Some(binary))
    }

    /// Finds a trustworthy copy of the binary `digest` among this node's downloads (`artifacts`) and saved
    /// previous binaries (`backups`).
    ///
    /// The copy will be written to the shared file, from which other nodes start. A backup may have been
    /// saved from a file that the database's user could tamper with. A backup is therefore used only if the
    /// shared file has held the same content before.
    pub(super) fn find_copy(&self, digest: Digest, paths: &HostPaths) -> Option<PathBuf> {
        let was_held = self.reports().any(|it| it.history.held.contains(&digest));
        let mut copies = vec![paths.artifacts.join(digest.to_string())];
        if was_held {
            copies.push(paths.backups.join(digest.to_string()));
        }
        copies.into_iter().find(|path| path.exists())
    }
}

impl Executor {
    /// Updates and publishes this node's report, reads the other nodes' reports, and stores the history
    /// if it has changed. Returns `None` if the shared file cannot be read.
    pub(super) async fn survey(
        &self,
        shared_file: &SharedFile,
        state: &mut State,
        node: &NodeName,
        latest: &Latest,
    ) -> Result<Option<Survey>, DataError> {
        let (path, digests) = (shared_file.path.clone(), self.digests.clone());
        let Ok(file) = run_blocking(move || digests.hash_path(&path)).await else {
            return Ok(None);
        };
        let history_path = self.ledger.sibling(HISTORY_FILE);
        if state.stored_history.is_none() {
            let version = self.link.version_of(file);
            state.own.history = load_history(history_path.clone(), file, version).await?;
            // An empty value makes this call write the loaded history, unless that is empty too.
            state.stored_history = Some(History::default());
        }
        let mut own = self.next_report(&state.own, node, file, latest);

        let (path, digests) = (shared_file.path.clone(), self.digests.clone());
        let (list_neighbors, node) = (shared_file.neighbors.clone(), node.clone());
        let stored = state.stored_history.clone();
        let exchange_reports = move || {
            let neighbors = list_neighbors();
            let is_run_by_other = is_used_by_non_member(&path, file, &neighbors, &digests);
            let members = Vec::from_iter(neighbors.into_iter().filter(|it| it.is_member));
            for member in members.iter().filter(|it| it.name == node) {
                member.publish(own.clone())?;
            }
            let sharers = Vec::from_iter(members.iter().map(|it| (it.name.clone(), it.report())));
            own.history.follow(file, is_run_by_other, &sharers);
            if stored.as_ref() != Some(&own.history) {
                json_file::write(&history_path, &own.history)?;
            }
            let survey = Survey {
                file,
                members,
                sharers,
            };
            Ok((own, survey))
        };
        let (own, survey) = run_blocking(exchange_reports).await.map_err(io_failure)?;
        state.stored_history = Some(own.history.clone());
        state.own = own;
        Ok(Some(survey))
    }

    /// Returns this node's `previous` report, brought up to date. `file` is the digest of the shared file.
    fn next_report(
        &self,
        previous: &Sharer,
        node: &NodeName,
        file: Digest,
        latest: &Latest,
    ) -> Sharer {
        let mut own = previous.clone();
        own.running = latest.running_digest();
        own.updating_to = latest.updating_to();
        own.is_in_plan = self.link.active_plan().is_some_and(|plan| !plan.is_drain);
        own.access = self.process.shared_access().unwrap_or(own.access);
        // `follow` records the shared file's content in the history, but only if a report names that binary.
        // It must precede `settle`. For example, the file holds 0.2.6 and this node settles on 0.3.0. No
        // report may name 0.2.6 after that, and it would look like a binary that an operator had put there.
        let is_run_by_other = false;
        own.history.follow(
            file,
            is_run_by_other,
            &[(node.clone(), Some(previous.clone()))],
        );
        if let Some(digest) = latest.settled(since_boot_ms()) {
            let version = latest.running().map(|it| it.version);
            if let Some(version) = version.or_else(|| self.link.version_of(digest)) {
                own.history.settle(Binary { version, digest });
            }
        }
        own
    }
}

/// Whether a database that no cluster manages runs the shared file's content, or may start from it next.
/// The file must then not be downgraded, because an older binary may not read that database's data.
/// Blocking.
fn is_used_by_non_member(
    path: &Path,
    file: Digest,
    neighbors: &[Neighbor],
    digests: &DigestCache,
) -> bool {
    let servers = servers(path, neighbors);
    let digest_of = |pid| digests.hash_file(&proc::open_executable(pid).ok()?).ok();
    // A node that has left its cluster with this binary installed will start from the shared file next, so
    // it counts even while it is stopped.
    let has_left_on_file =
        |it: &Neighbor| !it.is_member && digests.hash_path(&it.install_path).ok() == Some(file);
    neighbors.iter().any(has_left_on_file)
        || servers
            .iter()
            .any(|it| it.node.is_none() && digest_of(it.pid) == Some(file))
}

/// Reads the stored history. If there is none, starts one that records the shared file's current content,
/// whose digest is `file`, provided that its `version` is known.
async fn load_history(
    path: PathBuf,
    file: Digest,
    version: Option<String>,
) -> Result<History, DataError> {
    match run_blocking(move || json_file::read(&path)).await {
        Ok(Some(history)) => return Ok(history),
        // An unreadable history may record that this node needs a newer binary, so do not start an empty
        // one. The error keeps this daemon from publishing a report, and the other daemons do not replace
        // the shared file while a report is missing.
        Err(error) => return Err(io_failure(error)),
        Ok(None) => {}
    }
    let mut history = History::default();
    history.followed = version.map(|version| Binary {
        version,
        digest: file,
    });
    Ok(history)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn history_starts_over_only_if_its_file_is_missing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(HISTORY_FILE);
        let load = || load_history(path.clone(), Digest::of(b"db"), Some("1.0.0".to_owned()));
        assert_eq!(load().await.unwrap().followed.unwrap().version, "1.0.0");
        json_file::write(&path, &History::default()).unwrap();
        assert_eq!(load().await.unwrap(), History::default());
        fs::write(&path, "{").unwrap();
        assert!(load().await.is_err());
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert!(load().await.is_err());
    }
}
