//! Controls a database that stays under an external process manager: systemd, PM2 or configured
//! commands.
//!
//! For a planned restart, the daemon normally sends one signal directly to the database. The
//! manager then starts the newly installed binary, even if the daemon has died in between. The
//! daemon sends a start request only if the manager is delaying the restart, has given up or has
//! stopped the service.
//!
//! The daemon stops the database through the manager instead if it must stay down, or if the
//! manager does not restart it automatically.

mod query_time;
mod relocation;
mod settings;
mod stop_record;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::host_machine::{LaunchConfig, ManagerStatus};
use aegis_updates_core::settings::Edit;
use futures_util::future::BoxFuture;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use self::query_time::QueryTime;
use self::stop_record::StopRecord;
use super::dependents::Dependents;
use super::detect::{DetectedManager, describe_move, detect_manager, serving_process};
use super::launch::Launch;
use super::launch_inputs::LaunchInputs;
use super::relocation::Relocation;
use super::start_attempt::{Decision, StartAttempt};
use super::systemd::stop_guard::StopGuard;
use super::{
    Declared, Error, FAILURE_LOG_LINES, ProcessIdentity, ProcessManager, ServiceChange,
    ServiceNeeds, StopMethod, format_failure, proc,
};
use crate::installation::install::Install;
use crate::process::subprocess;
use crate::storage::files;
use crate::storage::files::io_context;
use crate::system::mutex::MutexExt as _;

/// The database is not the daemon's child, so its exit and start are detected by polling.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a status that reports drift is cached. An operator is probably correcting it.
const DRIFT_CACHE_TTL: Duration = Duration::from_secs(3);
/// Keeps a hung `systemctl`, `pm2` or configured command from blocking the daemon.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a health probe may inspect the process. It makes up to four queries, and must outlast
/// them all: an abandoned probe reports nothing, not even the manager's timeout.
pub(crate) const INSPECTION_MAX: Millis = Millis::seconds(4 * COMMAND_TIMEOUT.as_secs() + 10);

/// The operations that `ExternalManager` needs from a specific process manager.
pub trait ServiceBackend: Send + Sync + 'static {
    /// Returns a name for messages, such as `systemd (aegis.service)`.
    fn name(&self) -> String;

    /// Returns the command that shows the database's log.
    fn log_command(&self) -> String {
        String::new()
    }

    /// Returns the last lines of the database's log, if the manager keeps one.
    fn log_tail(&self, _lines: usize) -> BoxFuture<'_, Result<String, Error>> {
        let error = Error::manager(self.name(), "the database's log is not available");
        Box::pin(async { Err(error) })
    }

    /// Returns the command with which an operator starts the database.
    fn start_command(&self) -> Option<String> {
        None
    }

    /// Whether `actual` is known to be another service. This explains a failed query, for example
    /// of a unit that was masked or deleted.
    fn is_replaced_by(&self, _actual: &DetectedManager) -> bool {
        false
    }

    /// Queries the manager for the status of the service that runs the binary at `install`.
    fn query_status<'a>(
        &'a self,
        install: &'a Install,
    ) -> BoxFuture<'a, Result<ServiceStatus, Error>>;

    /// Returns the running services that the manager stops together with the database.
    fn active_dependents(&self) -> BoxFuture<'_, Result<BTreeSet<String>, Error>> {
        Box::pin(async { Ok(BTreeSet::new()) })
    }

    /// Starts services that `active_dependents` returned earlier.
    fn start_dependents<'a>(
        &'a self,
        _units: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Starts a database that is down, and cancels any delayed restart. `state` is the service's
    /// current state.
    fn start(&self, state: ServiceState) -> BoxFuture<'_, Result<(), Error>>;

    /// Stops and starts the database in a single request, which the manager completes even if the
    /// daemon dies. Used if the manager does not restart processes automatically.
    fn restart(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Identifies the service's saved configuration, if its program can be changed.
    fn relocation(&self) -> Option<Relocation> {
        None
    }

    /// See `ProcessManager::pending_cleanup`.
    fn pending_cleanup(&self) -> Option<ServiceChange> {
        None
    }

    /// See `ProcessManager::declared`.
    fn declared<'a>(
        &'a self,
        _install: &'a Install,
        _running: &'a Launch,
    ) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async { Ok(Declared::Nothing) })
    }

    /// Changes the service's program or settings and restarts it gracefully, in a single request.
    /// Returns `false` and does nothing if the manager has them, or reads them from its own files.
    fn restart_with<'a>(
        &'a self,
        _program: Option<&'a Path>,
        _edit: &'a Edit,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

    /// Stops the database and keeps it stopped until `start`.
    fn stop(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Whether every automatic restart raises `ServiceStatus::restart_count`.
    fn counts_restarts(&self) -> bool {
        false
    }

    /// How long a result of `query_status` may be cached.
    fn status_cache_ttl(&self) -> Duration;

    /// Returns a warning if process `pid` has lost its manager. Called often, so it must not run
    /// any program.
    fn orphan_warning(&self, _pid: u32) -> Option<String> {
        None
    }
}

/// The state of the database's service, as reported by its process manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceStatus {
    /// The PID of the database, or of a wrapper script that started it.
    pub pid: Option<u32>,
    pub state: ServiceState,
    /// The program that the next start executes, if known.
    pub(super) program: Option<PathBuf>,
    /// Whether the manager restarts the database automatically after a SIGTERM.
    pub auto_restart: bool,
    /// How long the manager waits before such a restart.
    pub restart_delay: Duration,
    /// The settings and files whose effect on the process `drift` cannot cover.
    pub launch_inputs: LaunchInputs,
    /// How the last process ended, such as `exit status 3`.
    pub last_exit: Option<String>,
    /// Why a restart needs an operator's consent, for example because it would apply changes that a
    /// rollback cannot undo.
    pub drift: Option<String>,
    /// Why the manager cannot safely stop the database and keep it stopped.
    pub stop_blocker: Option<String>,
    /// What a plan can add to the service because of `stop_blocker`, and has not added yet.
    pub(super) missing_guard: Option<StopGuard>,
    /// The number of automatic restarts since the manager last reset its counter.
    pub restart_count: u64,
    /// The manager may still be working on a start, so a missing process does not show an exit.
    pub is_start_pending: bool,
    /// Why the last start failed before the manager executed the binary.
    pub setup_failure: Option<String>,
}

impl ServiceStatus {
    /// Returns the status of an automatically restarted service of which only `state` is known.
    pub(super) fn new(state: ServiceState) -> Self {
        Self {
            pid: None,
            program: None,
            state,
            auto_restart: true,
            restart_delay: Duration::ZERO,
            launch_inputs: LaunchInputs::default(),
            last_exit: None,
            drift: None,
            stop_blocker: None,
            missing_guard: None,
            restart_count: 0,
            is_start_pending: false,
            setup_failure: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceState {
    /// Running or starting.
    Up,
    /// Down, and the manager will restart it after a delay.
    AwaitingRestart,
    /// Stopped on request, usually by an operator.
    Stopped,
    /// Down, and the manager no longer tries to restart it.
    Failed,
}

/// The `ProcessManager` for a database that runs under a `ServiceBackend`.
pub struct ExternalManager {
    backend: Box<dyn ServiceBackend>,
    install: Install,
    stop_record: StopRecord,
    query_time: QueryTime,
    /// The file that records the `LaunchInputs` of the running process.
    baseline_path: PathBuf,
    dependents: Dependents,
    stop_method: StopMethod,
    port: Option<u16>,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    identity: Option<ProcessIdentity>,
    status: Option<(Instant, ServiceStatus)>,
    /// See `ProcessManager::set_edit`.
    edit: Edit,
}

impl ExternalManager {
    /// `data_dir` is the daemon's data directory, not the database's.
    pub fn new(backend: impl ServiceBackend, install: impl Into<Install>, data_dir: &Path) -> Self {
        Self {
            backend: Box::new(backend),
            install: install.into(),
            stop_record: StopRecord::new(data_dir),
            query_time: QueryTime::default(),
            baseline_path: data_dir.join("launch-inputs.json"),
            dependents: Dependents::new(data_dir),
            stop_method: StopMethod::default(),
            port: None,
            cache: Mutex::default(),
        }
    }

    pub fn with_stop_method(self, stop_method: StopMethod) -> Self {
        Self {
            stop_method,
            ..self
        }
    }

    /// Sets the database's port, to detect a database that runs outside the configured service.
    pub fn with_port(self, port: u16) -> Self {
        Self {
            port: Some(port),
            ..self
        }
    }

    /// Queries the manager. Fails if the service is down while the database runs elsewhere, because
    /// starting the service would put a second process on the same data.
    async fn query_status(&self) -> Result<ServiceStatus, Error> {
        let is_down =
            |status: &ServiceStatus| status.pid.is_none() && status.state != ServiceState::Up;
        let query = self.backend.query_status(&self.install);
        let status = self.query_time.measure(query).await;
        let Some(port) = self.port.filter(|_| status.as_ref().map_or(true, is_down)) else {
            return status;
        };
        let install = self.install.clone();
        let serving = files::run_blocking(move || {
            let pid = serving_process(&install, port)?;
            Some((ProcessIdentity::from_pid(pid)?, detect_manager(pid)))
        });
        let Some((process, actual)) = serving.await else {
            return status;
        };
        if status.is_ok() {
            // The service itself may have started that process since the first query.
            let status = self.backend.query_status(&self.install).await?;
            if !is_down(&status) || !process.is_running() {
                return Ok(status);
            }
        } else if !self.backend.is_replaced_by(&actual) {
            return status;
        }
        let why = describe_move(process.pid, &actual);
        self.cache().status = None;
        Err(Error::manager(self.backend.name(), why))
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.locked()
    }

    async fn refresh_status(&self) -> Result<ServiceStatus, Error> {
        let mut status = self.query_status().await?;
        let changed = self.changed_inputs(&status).await;
        if !changed.is_empty() {
            status.drift.get_or_insert(format!(
                "{} changed after the database started, and a restart would apply the change, which a rollback cannot undo",
                changed.join(" and ")
            ));
        }
        self.cache().status = Some((Instant::now(), status.clone()));
        Ok(status)
    }

    async fn find(&self) -> Result<Option<ProcessIdentity>, Error> {
        let cached = self.cache().identity;
        if cached.is_some_and(ProcessIdentity::is_running) {
            return Ok(cached);
        }
        let Some(pid) = self.refresh_status().await?.pid else {
            return Ok(None);
        };
        let install = self.install.clone();
        let database_process = files::run_blocking(move || {
            proc::find_in_process_tree(pid, &install.executable_paths())
                .and_then(ProcessIdentity::from_pid)
        });
        let database_process = database_process.await;
        self.cache().identity = database_process;
        Ok(database_process)
    }

    /// Runs the `stop` hook. Unlike a signal, it can fail, so every attempt runs it again.
    async fn run_stop_hook(
        &self,
        identity: ProcessIdentity,
        time_limit: Duration,
    ) -> Result<(), Error> {
        let StopMethod { command, node, .. } = &self.stop_method;
        match subprocess::run(command, node, "", time_limit).await {
            // A client may report an error just because the database has exited.
            Err(error) if identity.is_running() => Err(Error::manager(
                self.backend.name(),
                format!("hook stop failed: {error}"),
            )),
            _ => self.stop_record.write(identity, time_limit).await,
        }
    }

    /// Asks the process to stop, unless it has been asked already. If `stays_down` is set, the
    /// manager must not restart it.
    async fn request_stop(
        &self,
        identity: ProcessIdentity,
        time_limit: Duration,
        stays_down: bool,
    ) -> Result<(), Error> {
        if self.stop_record.process().await == Some(identity) {
            return Ok(());
        }
        let status = self.refresh_status().await?;
        // The plan failed to extend the timeout, so systemd could kill the database.
        let is_unguarded = status.missing_guard == Some(StopGuard::LongerTimeout);
        if is_unguarded && stays_down {
            self.check_can_stay_stopped().await?;
        }
        self.dependents
            .record(&*self.backend, Some(identity))
            .await?;
        self.stop_record.write(identity, time_limit).await?;
        let stop = async {
            match status.auto_restart || is_unguarded {
                _ if stays_down => self.backend.stop().await,
                _ if self.restart_changed(&status).await? => Ok(()),
                true => identity
                    .signal(self.stop_method.signal.to_signal())
                    .map_err(|error| {
                        Error::Io(io_context("signal", "the database".as_ref())(error))
                    }),
                false => match self.backend.restart().await {
                    // The command can time out just before the process exits. `start` checks the rest.
                    Err(_) if !identity.is_running() => Ok(()),
                    result => result,
                },
            }
        };
        let result = stop.await;
        if result.is_err() {
            // With the record in place, the next attempt would only wait.
            self.stop_record.remove().await?;
        }
        result
    }

    /// Waits for a new database process, and requests a start if the manager does not start one.
    /// The caller has to apply a timeout.
    async fn wait_for_start(&self) -> Result<ProcessIdentity, Error> {
        let (began, mut attempt) = (Instant::now(), StartAttempt::default());
        let mut stopped_process = self.stop_record.process().await;
        loop {
            match self.find().await? {
                Some(identity) if Some(identity) != stopped_process => {
                    // After a `stop` hook, the manager has used the settings that it had.
                    if !self.has_edit()
                        || !self.restart_changed(&self.refresh_status().await?).await?
                    {
                        return Ok(identity);
                    }
                    stopped_process = Some(identity);
                }
                // The old process is still shutting down.
                Some(_) => {}
                None => {
                    let queried_at = began.elapsed();
                    let status = self.refresh_status().await?;
                    match attempt.decide(&status, queried_at, began.elapsed()) {
                        Decision::Wait => {}
                        Decision::RequestStart if self.restart_changed(&status).await? => {}
                        Decision::RequestStart => {
                            self.backend.start(status.state).await?;
                            attempt.record_request(began.elapsed());
                        }
                        Decision::GaveUp => {
                            return Err(self.start_error(status, "stopped trying to restart it"));
                        }
                        Decision::Exits => {
                            return Err(self.start_error(status, "starts it, but it exits at once"));
                        }
                    }
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Blames the release for a failed start, unless the manager never executed it.
    fn start_error(&self, status: ServiceStatus, symptom: &str) -> Error {
        let manager = self.backend.name();
        match status.setup_failure {
            Some(why) => Error::manager(
                manager,
                format!("the database was not started, because {why}"),
            ),
            None => Error::StartFailed {
                why: format!("{manager} {symptom}"),
            },
        }
    }

    async fn build_manager_status(&self) -> ManagerStatus {
        let recent = self.cache().status.clone();
        let recent = recent.filter(|(queried_at, status)| match status.drift {
            Some(_) => queried_at.elapsed() < DRIFT_CACHE_TTL,
            None => queried_at.elapsed() < self.backend.status_cache_ttl(),
        });
        let status = match recent {
            Some((_, status)) => Ok(status),
            None => self.refresh_status().await,
        };
        let identity = self
            .cache()
            .identity
            .filter(|identity| identity.is_running());
        let (status, problem) = match status {
            Ok(status) => (
                Some(status),
                identity.and_then(|it| self.backend.orphan_warning(it.pid)),
            ),
            Err(error) => (None, Some(error.to_string())),
        };
        // A manager that cannot be queried cannot restart the database either. Reporting this as
        // drift fails the update before the node is drained.
        let query_error = problem.clone().filter(|_| status.is_none());
        ManagerStatus {
            name: self.backend.name(),
            stopped_by_operator: status
                .as_ref()
                .is_some_and(|status| status.state == ServiceState::Stopped),
            is_start_locked: false,
            started_on_request: self.backend.counts_restarts()
                && status.as_ref().is_some_and(|it| it.restart_count == 0),
            restarts: status.as_ref().map_or(0, |status| status.restart_count),
            drift: status.and_then(|status| status.drift).or(query_error),
            pending_changes: None,
            changed_settings: None,
            failure: None,
            log_hint: self.backend.log_command(),
            problem,
        }
    }
}

impl ProcessManager for ExternalManager {
    fn find_process(&self) -> BoxFuture<'_, Result<Option<ProcessIdentity>, Error>> {
        Box::pin(self.find())
    }

    fn declared<'a>(&'a self, running: &'a Launch) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(self.find_declared(running))
    }

    fn set_edit(&self, edit: Edit) {
        self.cache().edit = edit;
    }

    fn service_needs(&self) -> BoxFuture<'_, Result<ServiceNeeds, Error>> {
        Box::pin(self.find_needs())
    }

    fn pending_cleanup(&self) -> Option<ServiceChange> {
        self.backend.pending_cleanup()
    }

    fn check_can_stay_stopped(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match self.refresh_status().await?.stop_blocker {
                None => Ok(()),
                Some(why) => Err(Error::manager(self.backend.name(), why)),
            }
        })
    }

    fn stop(&self, stop_timeout: Duration, stays_down: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(identity) = self.find().await? else {
                self.dependents.record(&*self.backend, None).await?;
                // The manager may be about to restart the database.
                return if stays_down {
                    self.backend.stop().await
                } else if self.install.shared().is_some() || self.has_edit() {
                    self.restart_changed(&self.refresh_status().await?)
                        .await
                        .map(drop)
                } else {
                    Ok(())
                };
            };
            let started = Instant::now();
            if stays_down || self.stop_method.command.is_empty() {
                self.request_stop(identity, stop_timeout, stays_down)
                    .await?;
            } else {
                self.run_stop_hook(identity, stop_timeout).await?;
            }
            let time_left = stop_timeout.saturating_sub(started.elapsed());
            let wait_for_exit = async {
                while identity.is_running() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let on_timeout = |_| Error::StillStopping {
                timeout: stop_timeout,
            };
            timeout(time_left, wait_for_exit).await.map_err(on_timeout)
        })
    }

    /// Ignores the launch configuration, because the manager has its own.
    fn start(
        &self,
        _expected: Digest,
        _launch_config: LaunchConfig,
    ) -> BoxFuture<'_, Result<ProcessIdentity, Error>> {
        Box::pin(self.wait_for_start())
    }

    fn is_stopping(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let process = self.stop_record.process().await;
            process.is_some_and(ProcessIdentity::is_running)
        })
    }

    fn forget_overdue_stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.stop_record.remove_if_overdue())
    }

    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async move {
            // The probes keep the cached process current.
            let running = self
                .cache()
                .identity
                .filter(|identity| identity.is_running());
            if let Some(running) = running {
                self.dependents.start(&*self.backend, running).await?;
            }
            Ok(None)
        })
    }

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<Vec<String>, Error>> {
        Box::pin(async move {
            let text = self.backend.log_tail(lines).await?;
            let all: Vec<String> = text.lines().map(str::to_owned).collect();
            Ok(all[all.len().saturating_sub(lines)..].to_vec())
        })
    }

    fn describe_failure(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let slow = self.query_time.slow().map(|slow| slow.to_string());
            let mut causes = Vec::from_iter(slow);
            let cached = self.cache().status.clone();
            if let Some((_, status)) = cached {
                let log = self.log_tail(FAILURE_LOG_LINES).await.unwrap_or_default();
                causes.extend(format_failure(status.last_exit, &log));
            }
            (!causes.is_empty()).then(|| causes.join("; "))
        })
    }

    fn start_advice(&self) -> Option<String> {
        let state = self.cache().status.as_ref()?.1.state;
        let is_left_down = matches!(state, ServiceState::Failed | ServiceState::Stopped);
        let command = self.backend.start_command().filter(|_| is_left_down)?;
        Some(format!("to start it, run `{command}` on its host"))
    }

    fn is_preparing_start(&self) -> bool {
        if self.query_time.slow().is_some() {
            return true;
        }
        // Configured commands report a crash loop and a slow start alike, as `AwaitingRestart`.
        self.cache().status.as_ref().is_some_and(|(_, status)| {
            status.is_start_pending && status.state != ServiceState::AwaitingRestart
        })
    }

    fn restarts_after_crash(&self) -> bool {
        true
    }

    fn manager_status(&self) -> BoxFuture<'_, ManagerStatus> {
        Box::pin(self.build_manager_status())
    }

    fn invalidate_cache(&self) {
        self.cache().status = None;
    }
}

/// Runs a process manager's command and returns its standard output. A non-zero exit status is an
/// error. `manager` names the manager in error messages.
pub async fn run(manager: &str, command: Command) -> Result<String, Error> {
    let program = command.as_std().get_program().to_owned();
    let output = run_unchecked(manager, command).await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let (program, status) = (program.display(), output.status);
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Error::manager(
        manager,
        format!("`{program}` failed ({status}): {}", stderr.trim()),
    ))
}

/// Runs a command with a timeout, and leaves its exit status for the caller to interpret.
pub(crate) async fn run_unchecked(manager: &str, mut command: Command) -> Result<Output, Error> {
    let manager_error = |why: String| Error::manager(manager, why);
    let output = crate::system::output::capture(&mut command);
    let program = command.as_std().get_program().display();
    timeout(COMMAND_TIMEOUT, output)
        .await
        .map_err(|_| manager_error(format!("`{program}` timed out after {COMMAND_TIMEOUT:?}")))?
        .map_err(|error| manager_error(format!("failed to run `{program}`: {error}")))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;
    use crate::process::own_process::passed_in_own_process;
    use crate::process::start_attempt::AUTO_RESTART_TIMEOUT;
    use crate::process::{CommandBackend, StopSignal};

    /// Stops a process whose PID is in `NODE`, and returns the signal that ended it.
    async fn stop_with(signal: StopSignal, command: &[&str]) -> Result<Option<i32>, Error> {
        let directory = tempfile::tempdir().unwrap();
        let mut child = Command::new("sleep")
            .arg("60")
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let pid = child.id().unwrap();
        let backend = CommandBackend {
            start: Vec::new(),
            status: vec!["true".to_owned()],
            port: 1,
        };
        let method = StopMethod {
            signal,
            command: command.iter().map(ToString::to_string).collect(),
            node: pid.to_string(),
        };
        let manager =
            ExternalManager::new(backend, directory.path().join("database"), directory.path())
                .with_stop_method(method);
        manager.cache().identity = ProcessIdentity::from_pid(pid);
        manager.stop(Duration::from_secs(50), false).await?;
        Ok(child.wait().await.unwrap().signal())
    }

    #[tokio::test]
    async fn stop_uses_the_configured_signal_or_hook() {
        // A background job inherits an ignored SIGINT. With a handler here, children get the default.
        let _handler =
            tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap();
        let signal = StopSignal::Interrupt;
        assert_eq!(stop_with(signal, &[]).await.unwrap(), Some(2));
        let hook = ["sh", "-c", "kill -KILL $NODE"];
        assert_eq!(stop_with(signal, &hook).await.unwrap(), Some(9));
        let error = stop_with(signal, &["false"]).await.unwrap_err();
        assert!(error.to_string().contains("hook stop failed"), "{error}");
    }

    /// A service without a process, whose manager rejects every stop.
    struct FakeService {
        /// The results of the next queries. The last one repeats.
        states: Mutex<Vec<ServiceState>>,
        query_time: Duration,
    }

    impl FakeService {
        fn stopped() -> Self {
            Self {
                states: vec![ServiceState::Stopped].into(),
                query_time: Duration::ZERO,
            }
        }
    }

    impl ServiceBackend for FakeService {
        fn name(&self) -> String {
            "old".to_owned()
        }

        fn start_command(&self) -> Option<String> {
            Some("start old".to_owned())
        }

        fn query_status<'a>(
            &'a self,
            _: &'a Install,
        ) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
            let mut states = self.states.lock().unwrap();
            let state = if states.len() > 1 {
                states.remove(0)
            } else {
                states[0]
            };
            let status = ServiceStatus::new(state);
            Box::pin(async move {
                sleep(self.query_time).await;
                Ok(status)
            })
        }

        fn start(&self, _: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
            panic!("a second database was started")
        }

        fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
            self.start(ServiceState::Stopped)
        }

        fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
            let (manager, why) = (self.name(), "rejected".to_owned());
            Box::pin(async { Err(Error::Manager { manager, why }) })
        }

        fn status_cache_ttl(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[tokio::test]
    async fn service_is_not_started_beside_a_database_that_moved() {
        // A child of another test would briefly hold the listener too.
        if passed_in_own_process() {
            return;
        }
        // This process acts as the database.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let directory = tempfile::tempdir().unwrap();
        let manager = ExternalManager::new(
            FakeService::stopped(),
            std::env::current_exe().unwrap(),
            directory.path(),
        )
        .with_port(listener.local_addr().unwrap().port());
        let error = manager.wait_for_start().await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("runs as process {}", std::process::id())),
            "{error}"
        );
        assert!(!manager.manager_status().await.stopped_by_operator);
        assert_eq!(manager.start_advice(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_query_does_not_cause_a_second_restart() {
        use ServiceState::{AwaitingRestart, Up};
        let directory = tempfile::tempdir().unwrap();
        let service = FakeService {
            states: vec![AwaitingRestart, AwaitingRestart, Up].into(),
            query_time: AUTO_RESTART_TIMEOUT,
        };
        let manager = ExternalManager::new(service, directory.path().join("db"), directory.path());
        // The service panics on a start request.
        timeout(COMMAND_TIMEOUT, manager.wait_for_start())
            .await
            .unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn slow_manager_is_blamed_for_a_start_timeout() {
        let directory = tempfile::tempdir().unwrap();
        let service = FakeService {
            states: vec![ServiceState::Up].into(),
            query_time: Duration::from_secs(13),
        };
        let manager = ExternalManager::new(service, directory.path().join("db"), directory.path());
        let start = timeout(Duration::from_secs(10), manager.wait_for_start());
        start.await.unwrap_err();
        assert!(manager.is_preparing_start());
        let cause = manager.describe_failure().await.unwrap();
        assert!(cause.contains("process manager is slow"), "{cause}");
        manager.query_time.measure(async {}).await;
        assert!(!manager.is_preparing_start());
    }

    #[tokio::test]
    async fn only_an_overdue_stop_is_requested_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
        let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
        for (limit, is_repeated) in [(Duration::MAX, false), (Duration::ZERO, true)] {
            manager.stop_record.write(process, limit).await.unwrap();
            assert!(manager.is_stopping().await);
            manager.forget_overdue_stop().await.unwrap();
            // The service rejects a request that reaches it.
            let result = manager.request_stop(process, limit, true).await;
            assert_eq!(result.is_err(), is_repeated);
        }
    }

    #[tokio::test]
    async fn rejected_stop_is_requested_again() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
        let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
        for _ in 0..2 {
            let error = manager
                .request_stop(process, Duration::MAX, true)
                .await
                .unwrap_err();
            assert_eq!(error.to_string(), "old: rejected");
        }
    }

    #[tokio::test]
    async fn start_advice_is_not_part_of_the_recorded_failure() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let manager = ExternalManager::new(FakeService::stopped(), path.join("db"), path);
        manager.refresh_status().await.unwrap();
        assert_eq!(manager.describe_failure().await, None);
        assert!(manager.start_advice().unwrap().contains("`start old`"));
    }
}
