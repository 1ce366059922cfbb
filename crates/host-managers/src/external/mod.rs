//! Controls a database that stays under an external process manager: systemd, PM2 or configured
//! commands.
//!
//! For a planned restart, the daemon normally sends one signal directly to the database. The
//! manager then starts the newly installed binary, even if the daemon has died in between. The
//! daemon sends a start request only if the manager is delaying the restart, has given up or has
//! stopped the service.
//!
//! The daemon stops the database through the manager instead if it must stay down, or if the
//! manager does not restart it automatically. If such a stop could cut the database's save short,
//! the start lock keeps the database down until it has exited and the manager can be told to stop.
//! `stop_plan` makes that choice.

mod paused_wrapper;
mod query_time;
mod relocation;
mod settings;
mod start;
mod status;
mod stop;
mod stop_plan;
pub(crate) mod stop_record;
#[cfg(test)]
mod tests;
mod wrapper_watch;

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_host_os::{
    Install, Launch, MutexExt as _, ProcessIdentity, proc, resolve_install_path,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::forecast::SaveRisk;
use aegis_updates_model::settings::Edit;
use aegis_updates_node::host_machine::{LaunchConfig, ManagerStatus};
use aegis_updates_node::shared_binary::Access;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

use self::query_time::QueryTime;
use self::stop_record::StopRecord;
use crate::dependents::Dependents;
use crate::error::Error;
use crate::failure::{FAILURE_LOG_LINES, FailureReport, with_age_notice};
use crate::manager::ProcessManager;
use crate::save_risk::find_save_risk;
use crate::service::backend::{ServiceBackend, ServiceState, ServiceStatus};
use crate::service::change::{ServiceChange, ServiceNeeds};
use crate::service::declared::Declared;
use crate::stop::StopMethod;

/// The database is not the daemon's child, so its exit and start are detected by polling.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Checking for an exit needs no query of the manager.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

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
    /// The last two processes, each with the `request_mark` at which it was first seen.
    starts: [Option<(u32, u64)>; 2],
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

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.locked()
    }
}

impl ProcessManager for ExternalManager {
    fn find_process(&self) -> BoxFuture<'_, Result<Option<ProcessIdentity>, Error>> {
        Box::pin(self.find())
    }

    fn declared<'a>(&'a self, running: &'a Launch) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(self.find_declared(running))
    }

    fn shared_access(&self) -> Option<Access> {
        let command = self.cache().status.as_ref()?.1.unit_command.clone();
        let Some((mut program, _)) = command else {
            return Some(Access::Direct);
        };
        // Only the process shows which path a wrapper starts.
        if !self.install.is_shared(&program) && !self.install.is_own(&program) {
            program = aegis_updates_host_os::proc::started_path(self.cached_process()?.pid)?;
        }
        Some(match resolve_install_path(&program) == program {
            true => Access::Covered,
            false => Access::CoveredBehindLink,
        })
    }

    fn set_edit(&self, edit: Edit) {
        self.cache().edit = edit;
    }

    fn service_needs(&self) -> BoxFuture<'_, Result<ServiceNeeds, Error>> {
        Box::pin(self.find_needs())
    }

    fn save_risk(&self, pid: u32) -> Option<SaveRisk> {
        let risk = find_save_risk(pid, proc::runs_shared(pid, &self.install))?;
        // The daemon then signals the database before any `ExecStop=` runs.
        (risk != SaveRisk::StopCommand || !self.stop_method.is_custom()).then_some(risk)
    }

    fn pending_cleanup(&self) -> Option<ServiceChange> {
        self.backend.pending_cleanup()
    }

    fn outdated_saved_entry(&self) -> BoxFuture<'_, Option<ServiceChange>> {
        self.backend
            .outdated_saved_entry(&self.install, self.cached_process())
    }

    fn unsaved_start(&self) -> BoxFuture<'_, Option<ServiceChange>> {
        Box::pin(self.find_unsaved_start())
    }

    fn boot_warning(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { self.backend.boot_warning(self.cached_process()?).await })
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
        Box::pin(self.stop_and_wait(stop_timeout, stays_down))
    }

    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        self.backend.own_stop_timeout()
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
            match self.stop_record.process().await.or(self.cached_process()) {
                Some(process) => process.is_running() && self.stop_record.may_name(process).await,
                None => false,
            }
        })
    }

    fn forget_overdue_stop(&self, stays_down: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.remove_overdue_record(stays_down))
    }

    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async { Ok(None) })
    }

    fn stop_dependents(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match self.cached_process() {
                Some(running) => self.dependents.stop(&*self.backend, running).await,
                None => Ok(()),
            }
        })
    }

    fn start_dependents(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // The probes keep the cached process current.
            match self.cached_process() {
                // A start of a dependent would cancel the database's stop job.
                Some(running) if !self.is_stopping().await => {
                    self.dependents.start(&*self.backend, running).await
                }
                _ => Ok(()),
            }
        })
    }

    fn stop_command_group(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move { self.known_status().await.ok()?.stop_command_group })
    }

    fn awaited_command(&self, includes_stop: bool) -> BoxFuture<'_, Option<u32>> {
        Box::pin(self.find_awaited_command(includes_stop))
    }

    fn finish_start(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.await_start_job())
    }

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<Vec<String>, Error>> {
        Box::pin(async move {
            let text = self.backend.log_tail(lines).await?;
            let all: Vec<String> = text.lines().map(str::to_owned).collect();
            Ok(all[all.len().saturating_sub(lines)..].to_vec())
        })
    }

    fn describe_failure(&self) -> BoxFuture<'_, FailureReport> {
        Box::pin(async move {
            let slow = self.query_time.slow().map(|slow| slow.to_string());
            let mut report = FailureReport::default();
            let cached = self.cache().status.clone();
            if let Some((_, status)) = cached {
                let log = self.log_tail(FAILURE_LOG_LINES).await.unwrap_or_default();
                report = FailureReport::new(status.last_exit, with_age_notice(log));
            }
            report.causes = slow.into_iter().chain(report.causes).collect();
            report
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

    fn has_stop_under_way(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.current_status().await.is_ok_and(|it| it.is_stopping) })
    }

    fn invalidate_cache(&self) {
        self.cache().status = None;
    }
}
