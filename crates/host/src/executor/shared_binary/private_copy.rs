//! Updates a node's own binary file after an operator has upgraded the database by hand.
//!
//! Several nodes on one machine may have been started from one binary, the *shared file*. Each such node
//! gets a *private copy* of that file at its install path, and plans replace only the private copy. An
//! operator can still replace the shared file and restart the database from it. A reboot could then start
//! the outdated private copy on data that the newer binary has written. The daemon therefore overwrites the
//! private copy with the running binary, which this file calls a *refresh*.

use std::time::Duration;

use aegis_updates_host_managers::RunningProcess;
use aegis_updates_host_os::files::io_failure;
use aegis_updates_host_os::{proc, run_blocking};
use aegis_updates_host_release::install_running_binary;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_node::host_machine::HealthProbe;
use aegis_updates_node::shared_binary::History;
use tokio::time::timeout;

use crate::executor::Executor;
use crate::executor::latest::Latest;
use crate::shared_binary::problem::Problem;

/// How long a probe waits for the private copy to be refreshed.
const REFRESH_WAIT: Duration = Duration::from_secs(5);

impl Executor {
    /// Stores a health probe as the latest one, and returns it.
    ///
    /// If no plan is working on the node and the running binary differs from the private copy, this also
    /// attempts a refresh, and then updates the probe's `installed` digest. With the old digest,
    /// `aegis-updates status` would advise a roll to the outdated private copy.
    pub(in crate::executor) async fn record_probe(&self, mut probe: HealthProbe) -> HealthProbe {
        self.latest.send_modify(|it| it.probe = Some(probe.clone()));
        let (running, installed) = (probe.database.digest, probe.database.installed);
        let runs_other_binary = running.is_some() && running != installed;
        if self.shared_file.is_some() && runs_other_binary && self.latest.borrow().is_idle() {
            // `sync_shared_file` calls `refresh_copy`. Its error can be ignored here, because a periodic
            // task repeats the call every second and logs any failure.
            let _ = timeout(REFRESH_WAIT, self.sync_shared_file()).await;
            probe.database.installed = self.installed().await.unwrap_or(installed);
            self.latest.send_modify(|it| it.probe = Some(probe.clone()));
        }
        probe
    }

    /// Overwrites the private copy with the running binary, if the database was started from the shared
    /// file and no plan or action is in progress. `history` is the daemon's stored record of the shared
    /// file.
    ///
    /// Returns `Problem::OlderStart` instead if a refresh would undo a plan's upgrade. For example, a plan
    /// has installed 0.3.0, and an operator then starts a shared file that still holds 0.2.6.
    pub(super) async fn refresh_copy(
        &self,
        history: &History,
    ) -> Result<Option<Problem>, DataError> {
        // If the lock is taken, a step of an update is changing the files beside the install path. The
        // next call tries again.
        let Ok(files_lock) = self.prepared_binary.clone().try_lock_owned() else {
            return Ok(None);
        };
        let latest = self.latest.borrow().clone();
        let Some(running) = running_binary(&latest, history) else {
            return Ok(None);
        };
        if latest.installed() == Some(running.digest) || !latest.is_between_actions() {
            return Ok(None);
        }
        // The process may have been replaced since the probe.
        let pid = match RunningProcess::find(&*self.process, &self.digests).await {
            Ok(Some(process)) if process.digest == running.digest => process.identity.pid,
            _ => return Ok(None),
        };
        // Continue only if the process runs the shared file, or the process manager is configured to start
        // that file. The configuration alone is not enough: it may already name the private copy, while a
        // wrapper script that was started earlier still restarts the database from the shared file.
        let shared = self.paths.install.shared();
        let runs_shared_file = shared.is_some_and(|it| proc::executes(pid, it));
        if !runs_shared_file && !self.query_service().await?.starts_shared {
            return Ok(None);
        }
        // The cluster knows the version of the private copy only if a plan has installed that copy.
        let copy_version = latest.installed().and_then(|it| self.link.version_of(it));
        if copy_version.is_some_and(|version| is_below(&running.version, &version)) {
            // A node that is between actions but not idle has installed a binary and never started it,
            // because its update failed. The older binary is then expected to run.
            return Ok(latest.is_idle().then_some(Problem::OlderStart));
        }
        tracing::info!(version = running.version, "updating the private copy");
        let path = self.paths.install.program().to_owned();
        let copied = run_blocking(move || {
            // The blocking task continues if this future is dropped, so the task must own the lock.
            let _files_lock = files_lock;
            install_running_binary(pid, &path)
        });
        copied.await.map(|()| None).map_err(io_failure)
    }
}

/// Returns the running binary, if its version is known.
///
/// A database reports its version only once it has started, and by then it may have changed its data files.
/// To allow an earlier refresh, this falls back to `history.followed`, the digest and version that were
/// last recorded for the shared file, if the running process has that digest.
fn running_binary(latest: &Latest, history: &History) -> Option<Binary> {
    let is_running = |binary: &Binary| latest.running_digest() == Some(binary.digest);
    let from_history = history.followed.clone().filter(is_running);
    latest.running().or(from_history)
}
