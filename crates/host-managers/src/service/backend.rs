//! The interface that systemd, PM2 and configured commands implement, and the status that they report.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_os::{Install, Launch, ProcessIdentity};
use aegis_updates_model::settings::Edit;
use futures_util::future::BoxFuture;

use crate::error::Error;
use crate::launch_inputs::LaunchInputs;
use crate::service::change::ServiceChange;
use crate::service::declared::Declared;
use crate::service::detect::DetectedManager;
use crate::service::obstacle::Obstacle;
use crate::service::relocation::Relocation;
use crate::service::systemd::stop_guard::StopGuard;
use crate::stop::StopSignal;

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

    /// Stops services that `active_dependents` returned, and waits for them. The database keeps running.
    fn stop_dependents<'a>(
        &'a self,
        _units: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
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

    /// See `ProcessManager::outdated_saved_entry`.
    fn outdated_saved_entry<'a>(
        &'a self,
        _install: &'a Install,
        _process: Option<ProcessIdentity>,
    ) -> BoxFuture<'a, Option<ServiceChange>> {
        Box::pin(async { None })
    }

    /// See `ProcessManager::boot_warning`.
    fn boot_warning(&self, _process: ProcessIdentity) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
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

    /// See `ProcessManager::own_stop_timeout`.
    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        Box::pin(async { Ok(Duration::ZERO) })
    }

    /// How long a wrapper may clean up after the database's exit, before `stop` signals it.
    fn cleanup_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the manager is stopping the database, and another request would signal it a second
    /// time. systemd merges such requests.
    fn would_signal_again(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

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
    /// The service is down, and an exit of the database alone cannot explain that.
    pub(crate) is_stop_requested: bool,
    /// A stop or a restart has been requested, and the manager is waiting for the process to exit.
    pub(crate) is_stopping: bool,
    /// The program that the next start executes, if known.
    pub program: Option<PathBuf>,
    /// The program and the command line in `ExecStart=`, whatever is mounted there.
    pub(crate) unit_command: Option<(PathBuf, String)>,
    /// Changes when a restart is requested, but not after a crash.
    pub(crate) request_mark: Option<u64>,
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
    pub(crate) obstacle: Option<Obstacle>,
    /// The systemd unit, if it has changed on disk since systemd loaded it.
    pub(crate) unit_to_reload: Option<String>,
    /// Why the manager cannot safely stop the database and keep it stopped.
    pub stop_blocker: Option<String>,
    /// `ServiceBackend::stop` could kill the database while it saves, but `restart` cannot.
    pub(crate) kills_early: bool,
    pub(crate) wrapping: Wrapping,
    /// The signal that the operator has told the manager to send to the database.
    pub(crate) stop_signal: Option<StopSignal>,
    /// What a plan can add to the service because of `stop_blocker` or `wrapping`, and has not added yet.
    pub(crate) missing_guard: Option<StopGuard>,
    /// The number of automatic restarts since the manager last reset its counter.
    pub restart_count: u64,
    /// The manager may still be working on a start, so a missing process does not show an exit.
    pub is_start_pending: bool,
    /// Why the last start failed before the manager executed the binary.
    pub setup_failure: Option<String>,
    /// A process that may run in place of the database or before its stop, such as `ExecStartPre=`.
    pub command_pid: Option<u32>,
    /// See `ProcessManager::stop_command_group`.
    pub stop_command_group: Option<String>,
}

impl ServiceStatus {
    /// Returns the status of an automatically restarted service of which only `state` is known.
    pub(crate) fn new(state: ServiceState) -> Self {
        Self {
            pid: None,
            program: None,
            unit_command: None,
            request_mark: None,
            state,
            is_stop_requested: false,
            is_stopping: false,
            auto_restart: true,
            restart_delay: Duration::ZERO,
            launch_inputs: LaunchInputs::default(),
            last_exit: None,
            drift: None,
            obstacle: None,
            unit_to_reload: None,
            stop_blocker: None,
            kills_early: false,
            wrapping: Wrapping::None,
            stop_signal: None,
            missing_guard: None,
            restart_count: 0,
            is_start_pending: false,
            setup_failure: None,
            command_pid: None,
            stop_command_group: None,
        }
    }
}

/// Whether the manager's stop endangers the save of a database that has a wrapper, or a reader of its
/// output (R25). Aegis dies if it cannot log, and `runuser` kills its child two seconds after a signal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Wrapping {
    /// The stop reaches only the database, or a plan cannot change it.
    #[default]
    None,
    /// The stop would signal those processes too, or miss the database.
    Exposed,
    /// The stop first signals the database alone, and waits for its exit.
    Guarded,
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
