//! Queries the manager for the service's status and process, and caches both.

use std::time::Duration;

use aegis_updates_host_os::{ProcessIdentity, proc, run_blocking};
use aegis_updates_node::host_machine::ManagerStatus;
use tokio::time::Instant;

use super::ExternalManager;
use crate::error::Error;
use crate::other_program::OtherProgram;
use crate::service::backend::{ServiceState, ServiceStatus};
use crate::service::detect::{describe_move, detect_manager, serving_process};

/// How long a status is cached if it is likely to change, as when it reports an edit that an operator is
/// probably correcting.
const SHORT_CACHE_TTL: Duration = Duration::from_secs(3);

impl ExternalManager {
    /// Queries the manager. Fails if the service is down while the database runs elsewhere, because
    /// starting the service would put a second process on the same data.
    pub(super) async fn query_status(&self) -> Result<ServiceStatus, Error> {
        let is_down =
            |status: &ServiceStatus| status.pid.is_none() && status.state != ServiceState::Up;
        let query = self.backend.query_status(&self.install);
        let status = self.query_time.measure(query).await;
        let Some(port) = self.port.filter(|_| status.as_ref().map_or(true, is_down)) else {
            return status;
        };
        let install = self.install.clone();
        let serving = run_blocking(move || {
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

    /// Returns the process that was last found, if it still runs.
    pub(super) fn cached_process(&self) -> Option<ProcessIdentity> {
        let cached = self.cache().identity;
        cached.filter(|identity| identity.is_running())
    }

    /// Returns the cached status, whatever its age, or else a new one.
    pub(super) async fn known_status(&self) -> Result<ServiceStatus, Error> {
        let cached = self.cache().status.clone();
        match cached {
            Some((_, status)) => Ok(status),
            None => self.refresh_status().await,
        }
    }

    /// Returns a status that is at most a few seconds old.
    pub(super) async fn current_status(&self) -> Result<ServiceStatus, Error> {
        let cached = self.cache().status.clone();
        match cached {
            Some((queried_at, status)) if queried_at.elapsed() < SHORT_CACHE_TTL => Ok(status),
            _ => self.refresh_status().await,
        }
    }

    pub(super) async fn refresh_status(&self) -> Result<ServiceStatus, Error> {
        let mut status = self.query_status().await?;
        let changed = self.changed_inputs(&status).await;
        if !changed.is_empty() {
            status.drift.get_or_insert(format!(
                "{} changed after the database started, and a restart would apply the change, which a rollback cannot undo",
                changed.join(" and ")
            ));
        }
        let mut cache = self.cache();
        if let Some(start) = status.pid.zip(status.request_mark)
            && cache.starts[1].is_none_or(|(pid, _)| pid != start.0)
        {
            cache.starts = [cache.starts[1], Some(start)];
        }
        cache.status = Some((Instant::now(), status.clone()));
        Ok(status)
    }

    pub(super) async fn find(&self) -> Result<Option<ProcessIdentity>, Error> {
        if let Some(cached) = self.cached_process() {
            return Ok(Some(cached));
        }
        let Some(pid) = self.refresh_status().await?.pid else {
            return Ok(None);
        };
        let install = self.install.clone();
        let database_process = run_blocking(move || {
            proc::find_in_process_tree(pid, &install.executable_paths())
                .and_then(ProcessIdentity::from_pid)
        });
        let database_process = database_process.await;
        self.cache().identity = database_process;
        Ok(database_process)
    }

    /// A link can move while the status is cached, so this runs for every probe.
    async fn other_program(&self, status: Option<&ServiceStatus>) -> Option<String> {
        let (program, line) = status?.unit_command.clone().unzip();
        let program = program.or(status?.program.clone())?;
        if program == self.install.program() {
            return None;
        }
        let (install, process, name) = (
            self.install.clone(),
            self.cached_process(),
            self.backend.name(),
        );
        run_blocking(move || {
            let running = process
                .and_then(|it| proc::command_line(it.pid))
                .unwrap_or_default();
            let other = OtherProgram::find(&install, &program, line.as_deref(), &running)?;
            Some(format!("{name} {other}"))
        })
        .await
    }

    pub(super) async fn build_manager_status(&self) -> ManagerStatus {
        let recent = self.cache().status.clone();
        let recent = recent.filter(|(queried_at, status)| {
            match status.drift.as_ref().or(status.unit_to_reload.as_ref()) {
                Some(_) => queried_at.elapsed() < SHORT_CACHE_TTL,
                None => queried_at.elapsed() < self.backend.status_cache_ttl(),
            }
        });
        let status = match recent {
            Some((_, status)) => Ok(status),
            None => self.refresh_status().await,
        };
        let identity = self.cached_process();
        let (status, problem) = match status {
            Ok(status) => (
                Some(status),
                identity.and_then(|it| self.backend.orphan_warning(it.pid)),
            ),
            Err(error) => (None, Some(error.to_string())),
        };
        let query_error = problem.clone().filter(|_| status.is_none());
        let is_requested =
            matches!(self.cache().starts, [Some((_, before)), Some((_, now))] if before != now);
        ManagerStatus {
            other_program: self.other_program(status.as_ref()).await,
            name: self.backend.name(),
            stopped_by_operator: status
                .as_ref()
                .is_some_and(|status| status.state == ServiceState::Stopped),
            is_stop_requested: status.as_ref().is_some_and(|it| it.is_stop_requested),
            is_start_locked: false,
            started_on_request: self.backend.counts_restarts()
                && status
                    .as_ref()
                    .is_some_and(|it| it.restart_count == 0 || is_requested),
            restarts: status.as_ref().map_or(0, |status| status.restart_count),
            unit_to_reload: status.as_ref().and_then(|it| it.unit_to_reload.clone()),
            obstacle: status
                .as_ref()
                .and_then(|it| Some(it.obstacle.as_ref()?.to_string())),
            drift: status.and_then(|status| status.drift),
            query_error,
            pending_changes: None,
            changed_settings: None,
            failure: None,
            log_hint: self.backend.log_command(),
            problem,
        }
    }
}
