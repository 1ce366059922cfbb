//! The daemon's client for the built-in supervisor (`manager = "own"`), which runs a database that
//! has no other process manager.
//!
//! The supervisor is a separate process that outlives the daemon. This client sends requests over the
//! supervisor's control socket, and spawns a supervisor if none responds. It never starts the database
//! itself.

mod spawn;

use std::ffi::OsString;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_host_managers::{FAILURE_LOG_LINES, FailureReport, ManagerError, ProcessManager};
use aegis_updates_host_os::{KnownDigest, MutexExt as _, ProcessIdentity, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::{LaunchConfig, ManagerStatus};
use futures_util::future::BoxFuture;

use super::state::SupervisorState;
use super::{ConfigComparison, Outcome, Reply, Request, Status, SupervisorSettings, log, socket};

/// How long to wait for the reply to a start request. Its slowest part is hashing the binary, which takes
/// far less. For a stop request, this time is added to the stop's own timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The `ProcessManager` for a database that runs under the built-in supervisor.
#[derive(Debug)]
pub struct BuiltinManager {
    settings: SupervisorSettings,
    /// The database's TCP port on this host.
    port: u16,
    /// Alternative command lines that start a supervisor, such as `aegis-updates run-database --config
    /// FILE`. Successive spawns take them in turn, so one that does not work cannot block the others.
    commands: Vec<Vec<OsString>>,
    spawn_count: AtomicUsize,
    /// Held while a supervisor is spawned, so that concurrent callers spawn only one.
    spawn_lock: tokio::sync::Mutex<()>,
    /// The digest of the installed binary, if known. It is sent with a start request, so that the
    /// supervisor need not hash the file.
    installed_digest: Mutex<Option<KnownDigest>>,
    /// Set once the supervisor has been asked to switch to the installed aegis-updates binary.
    reexec_requested: AtomicBool,
}

impl ProcessManager for BuiltinManager {
    /// Asks the supervisor for the database's process. If the supervisor does not respond, reads its
    /// state file and `/proc` instead.
    fn find_process(&self) -> BoxFuture<'_, Result<Option<ProcessIdentity>, ManagerError>> {
        Box::pin(async move {
            match self.status().await {
                Ok(status) => Ok(status.database),
                Err(_) => Ok(self.load_state().await?.database),
            }
        })
    }

    /// Always true: the supervisor takes the database's arguments and environment from the aegis-updates
    /// configuration.
    fn uses_configured_launch(&self) -> bool {
        true
    }

    /// Always succeeds, because the supervisor can keep the database stopped after a requested stop.
    fn check_can_stay_stopped(&self) -> BoxFuture<'_, Result<(), ManagerError>> {
        Box::pin(async { Ok(()) })
    }

    /// Stops the database, and waits up to `timeout` for its exit.
    ///
    /// `_stays_down` is ignored, because the supervisor always keeps the database down until the daemon
    /// requests a start. If that request takes too long, the supervisor presumes that the daemon has died, and
    /// starts the database itself.
    fn stop(
        &self,
        timeout: Duration,
        _stays_down: bool,
    ) -> BoxFuture<'_, Result<(), ManagerError>> {
        Box::pin(async move {
            self.ensure_supervisor().await?;
            // The supervisor responds at the latest when `timeout` expires. The margin allows for a busy
            // host.
            let limit = timeout.saturating_add(REQUEST_TIMEOUT);
            let reply = self.call(&Request::stop(timeout), limit).await?;
            into_result(reply, timeout).map(drop)
        })
    }

    fn is_stopping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.status().await.is_ok_and(|status| status.stopping) })
    }

    /// Makes the supervisor forget a stop that has timed out, so that the next `stop` sends its signal
    /// again.
    fn forget_overdue_stop(&self, _stays_down: bool) -> BoxFuture<'_, Result<(), ManagerError>> {
        Box::pin(async move {
            self.call(&Request::ForgetStop, STATUS_TIMEOUT)
                .await
                .map(drop)
        })
    }

    fn set_installed_digest(&self, installed: Option<KnownDigest>) {
        *self.installed_digest.locked() = installed;
    }

    /// Asks the supervisor to start the installed binary, which must have the digest `expected`.
    /// `launch_config` selects the current settings or, for a rollback, the binary's previous ones.
    fn start(
        &self,
        expected: Digest,
        launch_config: LaunchConfig,
    ) -> BoxFuture<'_, Result<ProcessIdentity, ManagerError>> {
        Box::pin(async move {
            self.ensure_supervisor().await?;
            let request = Request::Start {
                expected,
                launch_config,
                installed: *self.installed_digest.locked(),
            };
            let reply = self.call(&request, REQUEST_TIMEOUT).await?;
            // `into_result` uses its timeout only in the error for a slow stop, so zero will do here.
            let status = into_result(reply, Duration::ZERO)?;
            status.database.ok_or_else(|| ManagerError::StartFailed {
                why: format!(
                    "the process exited immediately; see {}",
                    self.settings.log.display()
                ),
            })
        })
    }

    /// If no supervisor is listening, spawns one and returns a message that tells the operator so. If one
    /// responds, calls `request_reexec` and returns `None`.
    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, ManagerError>> {
        Box::pin(async move {
            match self.status().await {
                Ok(_) => {
                    self.request_reexec().await;
                    Ok(None)
                }
                Err(ManagerError::NoSupervisor { source, .. }) if is_gone(&source) => {
                    let pid = self.ensure_supervisor().await?.supervisor_pid;
                    Ok(Some(format!(
                        "found no database supervisor and started a new one (PID {pid})"
                    )))
                }
                // A slow supervisor still holds the lock that allows only one, so a second would exit at once.
                Err(_) => Ok(None),
            }
        })
    }

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<Vec<String>, ManagerError>> {
        let path = self.settings.log.clone();
        Box::pin(async move {
            let process = self.find_process().await.ok().flatten();
            run_blocking(move || {
                let current = match process {
                    Some(process) => log::current_path(&path, process.pid),
                    None => Ok(path.clone()),
                };
                current
                    .and_then(|current| log::tail(&current, lines))
                    .map_err(|error| ManagerError::Manager {
                        manager: "built-in supervisor".to_owned(),
                        why: format!("failed to read {}: {error}", path.display()),
                    })
            })
            .await
        })
    }

    /// Returns why the supervisor could not start the database. If there is no such problem, returns how
    /// the database last crashed, with the end of the database's log. The report is empty if the last
    /// exit was requested, or if the supervisor does not respond.
    fn describe_failure(&self) -> BoxFuture<'_, FailureReport> {
        Box::pin(async move {
            let Ok(status) = self.status().await else {
                return FailureReport::default();
            };
            // If the supervisor could not start the database, the database's log has nothing to add.
            if status.problem.is_some() && status.database.is_none() {
                return FailureReport {
                    causes: Vec::from_iter(status.problem),
                    log: Vec::new(),
                };
            }
            let Some(crash) = status.last_exit.filter(|exit| !exit.stop_requested) else {
                return FailureReport::default();
            };
            let code = crash.code.map(|code| format!("exit status {code}"));
            let last_exit = code.or(crash.signal.map(|signal| format!("signal {signal}")));
            let log = self.log_tail(FAILURE_LOG_LINES).await.unwrap_or_default();
            FailureReport::new(last_exit, log)
        })
    }

    fn restarts_after_crash(&self) -> bool {
        true
    }

    /// Returns the supervisor's restart count and current problem, and how the running database's
    /// settings differ from the configuration file.
    fn manager_status(&self) -> BoxFuture<'_, ManagerStatus> {
        Box::pin(async move {
            let mut report = ManagerStatus {
                name: "its own supervisor".to_owned(),
                log_hint: self.settings.log.display().to_string(),
                ..ManagerStatus::default()
            };
            let Ok(status) = self.status().await else {
                return report;
            };
            report.restarts = status.restarts;
            report.problem = status.problem;
            match status.config_comparison {
                Some(ConfigComparison::Matches) | None => {}
                // An operator has edited the configuration since the start. The next restart applies the edit.
                Some(ConfigComparison::Differs { difference }) if status.started_by_supervisor => {
                    report.pending_changes = Some(difference);
                }
                // The database was started by hand, with settings that a restart would discard.
                Some(ConfigComparison::Differs { difference }) => {
                    report.drift = Some(format!(
                        "the database was started outside aegis-updates and does not match its configuration: {difference}"
                    ));
                }
                Some(ConfigComparison::Unreadable { why }) => {
                    report.drift = Some(format!("invalid configuration: {why}"));
                }
            }
            report
        })
    }
}

impl BuiltinManager {
    /// `settings` must come from the same configuration that the supervisor reads.
    pub fn new(settings: SupervisorSettings, port: u16, commands: Vec<Vec<OsString>>) -> Self {
        Self {
            settings,
            port,
            commands,
            spawn_count: AtomicUsize::new(0),
            spawn_lock: tokio::sync::Mutex::default(),
            installed_digest: Mutex::default(),
            reexec_requested: AtomicBool::default(),
        }
    }

    /// Asks the supervisor to re-execute itself if the aegis-updates binary was replaced.
    ///
    /// A package upgrade restarts the daemon but not the supervisor, so each daemon asks once. If the
    /// supervisor declines because it is stopping the database, the next call asks again.
    async fn request_reexec(&self) {
        if self.reexec_requested.load(Ordering::Relaxed) {
            return;
        }
        let reply = self.call(&Request::Reexec, STATUS_TIMEOUT).await;
        let retry_later = reply.is_ok_and(|reply| reply.outcome != Outcome::Done);
        self.reexec_requested.store(!retry_later, Ordering::Relaxed);
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn status(&self) -> Result<Status, ManagerError> {
        Ok(self.call(&Request::Status, STATUS_TIMEOUT).await?.status)
    }

    async fn load_state(&self) -> Result<SupervisorState, ManagerError> {
        let settings = SupervisorSettings {
            port: Some(self.port),
            ..self.settings.clone()
        };
        let state = run_blocking(move || SupervisorState::load(&settings));
        state.await.map_err(ManagerError::Io)
    }

    async fn call(&self, request: &Request, limit: Duration) -> Result<Reply, ManagerError> {
        socket::call(&self.settings.data_dir, request, limit)
            .await
            .map_err(|source| ManagerError::NoSupervisor {
                data_dir: self.settings.data_dir.clone(),
                source,
            })
    }
}

/// Converts a reply to a result. `timeout` is the stop timeout to report in the error.
fn into_result(reply: Reply, timeout: Duration) -> Result<Status, ManagerError> {
    match reply.outcome {
        Outcome::Done => Ok(reply.status),
        Outcome::StillStopping => Err(ManagerError::StillStopping { timeout }),
        Outcome::NotAllowed { why } => Err(ManagerError::NotAllowed { why }),
        Outcome::StartFailed { why } => Err(ManagerError::StartFailed { why }),
    }
}

/// Whether the error shows that no supervisor is listening, as opposed to one being slow.
fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
    )
}
