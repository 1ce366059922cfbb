//! The interface through which the agent controls the database, whatever runs it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{
    DigestCache, KnownDigest, Launch, ProcessIdentity, proc, run_blocking,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::forecast::SaveRisk;
use aegis_updates_model::settings::Edit;
use aegis_updates_node::host_machine::{LaunchConfig, ManagerStatus};
use aegis_updates_node::shared_binary::Access;
use error::Error;
use futures_util::future::BoxFuture;

use crate::error;
use crate::failure::FailureReport;
use crate::service::change::{ServiceChange, ServiceNeeds};
use crate::service::declared::Declared;

/// Controls the database through whatever starts it and restarts it after a crash.
///
/// Implementations must discover the running process and cannot rely on having started it, because
/// the database usually outlives the daemon.
pub trait ProcessManager: Send + Sync + 'static {
    /// Returns the database's process, or `None` if it is not running.
    fn find_process(&self) -> BoxFuture<'_, Result<Option<ProcessIdentity>, Error>>;

    /// Stops the database with a single signal and waits for it to exit. A repeated call only
    /// waits.
    ///
    /// The built-in supervisor leaves the database stopped until `start`. An external manager
    /// immediately starts the binary that is now installed, unless `stays_down` is set.
    fn stop(&self, timeout: Duration, stays_down: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns after how long the manager would kill the database in an operator's stop, whatever a plan
    /// has raised that to. It is zero if the manager has no such setting, and `Duration::MAX` for "never".
    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        Box::pin(async { Ok(Duration::ZERO) })
    }

    /// Stops the services that the manager would stop before the database, and waits for them.
    fn stop_dependents(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Starts the services that a restart has stopped, if the database runs. Called every second.
    fn start_dependents(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the control group in which the manager runs a command before it stops the database.
    fn stop_command_group(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }

    /// Returns the process that the manager waits for before it starts the database or, with
    /// `includes_stop`, before it completes a planned stop.
    fn awaited_command(&self, _includes_stop: bool) -> BoxFuture<'_, Option<u32>> {
        Box::pin(async { None })
    }

    /// Waits for what the manager runs after a start, and fails if that has ended the process.
    fn finish_start(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether the running process is known to have been asked to stop.
    fn is_stopping(&self) -> BoxFuture<'_, bool>;

    /// Makes the next `stop` signal the process again, unless the earlier stop still has time left.
    /// `stays_down` is the argument that the next `stop` will get.
    fn forget_overdue_stop(&self, stays_down: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns an error unless the manager can let the database finish saving its data and then
    /// keep it stopped.
    fn check_can_stay_stopped(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns what the service lacks for a planned restart, from the cached status if there is one.
    fn service_needs(&self) -> BoxFuture<'_, Result<ServiceNeeds, Error>> {
        Box::pin(async { Ok(ServiceNeeds::default()) })
    }

    /// Returns why `stop` could cut the save of the database's process `pid` short. Blocking.
    fn save_risk(&self, _pid: u32) -> Option<SaveRisk> {
        None
    }

    /// Returns what the manager would start the database with. `running` supplies what it does not
    /// declare.
    fn declared<'a>(&'a self, _running: &'a Launch) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async { Ok(Declared::Nothing) })
    }

    /// Returns how the service reaches a shared binary, or `None` until the manager has been queried.
    fn shared_access(&self) -> Option<Access> {
        Some(Access::Direct)
    }

    /// Makes the next `stop` or `start` change the settings that the manager has stored.
    fn set_edit(&self, _edit: Edit) {}

    /// Returns the change that removes what a plan added to the service only for its duration.
    fn pending_cleanup(&self) -> Option<ServiceChange> {
        None
    }

    /// Returns the change that undoes a plan's edit of PM2's saved list, unless the running PM2 has
    /// that edit too.
    fn outdated_saved_entry(&self) -> BoxFuture<'_, Option<ServiceChange>> {
        Box::pin(async { None })
    }

    /// Returns the change that makes a reboot start the database, if it was saved as stopped.
    fn unsaved_start(&self) -> BoxFuture<'_, Option<ServiceChange>> {
        Box::pin(async { None })
    }

    /// Returns a warning if the database runs, but a reboot may leave it down. Called every second.
    fn boot_warning(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }

    /// Passes on the known digest of the installed file, so that a manager which verifies the
    /// binary before a start does not hash it again while the database is down.
    fn set_installed_digest(&self, _installed: Option<KnownDigest>) {}

    /// Starts the installed binary and returns its process. If the database is already running,
    /// returns that process. The built-in supervisor refuses a binary whose digest is not
    /// `expected`.
    fn start(
        &self,
        expected: Digest,
        launch_config: LaunchConfig,
    ) -> BoxFuture<'_, Result<ProcessIdentity, Error>>;

    /// Restarts the process manager itself if it has died, and returns a description of the repair.
    /// Called every second.
    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, Error>>;

    /// Whether restarting a crashed database is left entirely to this manager.
    fn restarts_after_crash(&self) -> bool;

    /// Whether the database gets its arguments and environment from the daemon's configuration.
    fn uses_configured_launch(&self) -> bool {
        false
    }

    /// Returns the manager's view of the database, such as its restart count and any drift (outside
    /// changes that a restart would apply). Called for every health probe, so it must be cheap.
    fn manager_status(&self) -> BoxFuture<'_, ManagerStatus>;

    /// Whether the manager itself is stopping or restarting the database on request, and is waiting for
    /// its exit. Unlike `manager_status`, this can query the manager every few seconds.
    fn has_stop_under_way(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// Returns the last `lines` lines of the database's log.
    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<Vec<String>, Error>>;

    /// Describes why the database is down, with its exit status and last log lines if known.
    fn describe_failure(&self) -> BoxFuture<'_, FailureReport>;

    /// Tells an operator how to start the database, if the manager has left it down. This is not
    /// part of `describe_failure`, whose text stays in a plan after the database has recovered.
    fn start_advice(&self) -> Option<String> {
        None
    }

    /// Whether the manager, when last queried, was still preparing to execute the binary, or was
    /// too slow to report a start.
    fn is_preparing_start(&self) -> bool {
        false
    }

    /// Discards cached status, so that the next decision is based on a fresh query.
    fn invalidate_cache(&self) {}
}

/// A running database process and the digest of the file that it is executing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunningProcess {
    pub identity: ProcessIdentity,
    pub digest: Digest,
}

impl RunningProcess {
    /// Asks the manager for the database's process and hashes its executable. Returns `None` if the
    /// database is not running.
    pub async fn find(
        manager: &dyn ProcessManager,
        digests: &Arc<DigestCache>,
    ) -> Result<Option<Self>, Error> {
        match manager.find_process().await? {
            Some(identity) => Self::from_identity(identity, digests).await,
            None => Ok(None),
        }
    }

    /// Hashes the executable of a process. Returns `None` if the process has exited.
    pub async fn from_identity(
        identity: ProcessIdentity,
        digests: &Arc<DigestCache>,
    ) -> Result<Option<Self>, Error> {
        let digests = Arc::clone(digests);
        run_blocking(move || {
            let executable = proc::open_executable(identity.pid);
            let digest = executable.and_then(|file| digests.hash_file(&file));
            match digest {
                // The process may have exited during the hashing, and its PID may have been reused.
                _ if !identity.is_running() => Ok(None),
                Ok(digest) => Ok(Some(Self { identity, digest })),
                Err(error) => {
                    let path = format!("/proc/{}/exe", identity.pid);
                    Err(Error::Io(io_context("read", Path::new(&path))(error)))
                }
            }
        })
        .await
    }
}
