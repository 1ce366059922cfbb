//! The daemon's client for the built-in supervisor (`manager = "own"`), which runs a database that
//! has no other process manager.
//!
//! The supervisor is a separate process that outlives the daemon. This client sends requests over the
//! supervisor's control socket, and spawns a supervisor if none responds. It never starts the database
//! itself.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::sync::Mutex as Memory;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aegis_updates_host_managers::{FAILURE_LOG_LINES, FailureReport, ManagerError, ProcessManager};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{
    KnownDigest, MutexExt as _, ProcessIdentity, files, proc, run_blocking,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::{LaunchConfig, ManagerStatus};
use futures_util::future::BoxFuture;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::state::SupervisorState;
use super::{ConfigComparison, Outcome, Reply, Request, Status, SupervisorSettings, log, socket};

/// How long to wait for the reply to a start request. Its slowest part is hashing the binary, which takes
/// far less. For a stop request, this time is added to the stop's own timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const SUPERVISOR_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the database's port to become free, if it is in use but no process is seen to own
/// it. The kernel may still be cleaning up after a process that exited.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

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
    spawn_lock: Mutex<()>,
    /// The digest of the installed binary, if known. It is sent with a start request, so that the
    /// supervisor need not hash the file.
    installed_digest: Memory<Option<KnownDigest>>,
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
    /// The unnamed argument asks a process manager to keep the database down. It is ignored, because the
    /// supervisor always does so until the daemon requests a start. If that request takes too long, the
    /// supervisor presumes that the daemon has died, and starts the database itself.
    fn stop(&self, timeout: Duration, _: bool) -> BoxFuture<'_, Result<(), ManagerError>> {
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
            let reply = self
                .call(
                    &self.start_request(expected, launch_config),
                    REQUEST_TIMEOUT,
                )
                .await?;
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
                Err(ManagerError::NoSupervisor { source, .. }) if is_gone(&source) => {}
                // In both remaining cases, spawn nothing. After another error, such as a timeout, a slow
                // supervisor may still hold the lock that allows only one, so a second would exit at
                // once.
                Ok(_) => {
                    self.request_reexec().await;
                    return Ok(None);
                }
                Err(_) => return Ok(None),
            }
            let pid = self.ensure_supervisor().await?.supervisor_pid;
            Ok(Some(format!(
                "found no database supervisor and started a new one (PID {pid})"
            )))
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
            let status = self.status().await.ok();
            let comparison = status
                .as_ref()
                .and_then(|status| status.config_comparison.clone());
            let (difference, unreadable) = match comparison {
                Some(ConfigComparison::Unreadable { why }) => (None, Some(why)),
                Some(ConfigComparison::Differs {
                    difference: description,
                }) => (Some(description), None),
                Some(ConfigComparison::Matches) | None => (None, None),
            };
            let unreadable = unreadable.map(|why| format!("invalid configuration: {why}"));
            let is_supervised = status
                .as_ref()
                .is_some_and(|status| status.started_by_supervisor);
            // If the supervisor started the database, a difference means that an operator has edited the
            // configuration since. That is a *pending change*, which the next restart applies. If the
            // database was started by hand, a difference is *drift*: settings that a restart would
            // discard. An unreadable configuration is reported as drift too.
            ManagerStatus {
                name: "its own supervisor".to_owned(),
                stopped_by_operator: false,
                is_stop_requested: false,
                started_on_request: false,
                is_start_locked: false,
                other_program: None,
                query_error: None,
                drift: unreadable.or_else(|| {
                    let difference = difference.clone().filter(|_| !is_supervised)?;
                    Some(format!(
                        "the database was started outside aegis-updates and does not match its configuration: {difference}"
                    ))
                }),
                pending_changes: difference.filter(|_| is_supervised),
                changed_settings: None,
                unit_to_reload: None,
                failure: None,
                log_hint: self.settings.log.display().to_string(),
                restarts: status.as_ref().map_or(0, |status| status.restarts),
                problem: status.and_then(|status| status.problem),
            }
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
            spawn_lock: Mutex::default(),
            installed_digest: Memory::default(),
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

    fn start_request(&self, expected: Digest, launch_config: LaunchConfig) -> Request {
        let installed = self.installed_digest.locked();
        Request::Start {
            expected,
            launch_config,
            installed: *installed,
        }
    }

    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn status(&self) -> Result<Status, ManagerError> {
        Ok(self.call(&Request::Status, STATUS_TIMEOUT).await?.status)
    }

    /// Returns the supervisor's status, after spawning one if none responds. The supervisor
    /// outlives the daemon, and a running database is not affected.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn ensure_supervisor(&self) -> Result<Status, ManagerError> {
        let _spawn_guard = self.spawn_lock.lock().await;
        if let Ok(status) = self.status().await {
            return Ok(status);
        }
        // A new supervisor starts the database, so first check that no other process has its port.
        let deadline = Instant::now() + PORT_RELEASE_TIMEOUT;
        loop {
            match self.check_port_owner().await {
                Err(ManagerError::ForeignDatabase { pid: None, .. })
                    if Instant::now() < deadline =>
                {
                    sleep(Duration::from_millis(20)).await;
                }
                outcome => break outcome?,
            }
        }
        self.spawn_supervisor().await.map_err(ManagerError::Io)?;
        let deadline = Instant::now() + SUPERVISOR_START_TIMEOUT;
        loop {
            match self.status().await {
                Err(ManagerError::NoSupervisor { .. }) if Instant::now() < deadline => {
                    sleep(Duration::from_millis(20)).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Fails if a process other than the database or one of its children listens on the database's port.
    /// A child is recognized by its Unix session, which is that of the current database process or of a
    /// recent one (`state.sessions`).
    async fn check_port_owner(&self) -> Result<(), ManagerError> {
        let port = self.port;
        let state = self.load_state().await?;
        let install_path = self.settings.install_path.clone();
        run_blocking(move || {
            let listening = proc::listening(port).map_err(|error| {
                ManagerError::Io(io_context("read", "/proc/net/tcp".as_ref())(error))
            })?;
            let belongs_to_database = |pid: u32| {
                let session = proc::session(pid);
                let identity = state.database;
                identity
                    .is_some_and(|identity| identity.pid == pid || session == Some(identity.pid))
                    || session.is_some_and(|session| state.sessions.contains(&session))
            };
            if listening.sockets == 0 || listening.pid.is_some_and(belongs_to_database) {
                return Ok(());
            }
            Err(ManagerError::ForeignDatabase {
                port,
                pid: listening.pid,
                executable: listening.pid.and_then(proc::executable_path),
                install_path,
            })
        })
        .await
    }

    async fn load_state(&self) -> Result<SupervisorState, ManagerError> {
        let settings = SupervisorSettings {
            port: Some(self.port),
            ..self.settings.clone()
        };
        let state = run_blocking(move || SupervisorState::load(&settings));
        state.await.map_err(ManagerError::Io)
    }

    /// Runs the next of `commands`, with its output in `supervisor.log`. Does not wait for a response.
    async fn spawn_supervisor(&self) -> Result<(), files::Error> {
        let data_dir = &self.settings.data_dir;
        let path = data_dir.join("supervisor.log");
        let open = move || {
            let log = log::open(&path)?;
            let log_clone = log.try_clone().map_err(io_context("share", &path))?;
            Ok((log, log_clone))
        };
        let (stdout, stderr) = run_blocking(open).await?;
        let spawn_count = self.spawn_count.fetch_add(1, Ordering::Relaxed);
        let command = self.commands.get(spawn_count % self.commands.len().max(1));
        let [program, arguments @ ..] = command.map_or(&[][..], Vec::as_slice) else {
            let no_command = io::Error::other("no command is configured");
            return Err(io_context("start a supervisor in", data_dir)(no_command));
        };
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .kill_on_drop(false);
        // The child is not awaited. Tokio reaps it if it exits before the daemon does.
        command
            .spawn()
            .map(drop)
            .map_err(io_context("start", program.as_ref()))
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
