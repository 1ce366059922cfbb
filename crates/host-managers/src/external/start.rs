//! Waits for the manager to start the database. `process::start_attempt` decides when to ask it to.

use aegis_updates_host_os::ProcessIdentity;
use tokio::time::{Instant, sleep};

use super::{ExternalManager, POLL_INTERVAL, wrapper_watch};
use crate::error::Error;
use crate::service::backend::{ServiceState, ServiceStatus};
use crate::start_attempt::{Decision, StartAttempt};

impl ExternalManager {
    /// Waits for a new database process, and requests a start if the manager does not start one.
    /// The caller has to apply a timeout.
    pub(super) async fn wait_for_start(&self) -> Result<ProcessIdentity, Error> {
        let (began, mut attempt) = (Instant::now(), StartAttempt::default());
        let mut stopped_process = self.stop_record.process().await;
        // If the old process outlasts this start too, it stays in service and needs its wrapper.
        let _paused = self.take_paused_wrapper().await;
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
                    let mut status = self.refresh_status().await?;
                    // A paused wrapper starts nothing. The start request replaces it.
                    if self.has_paused_wrapper().await {
                        status.state = ServiceState::Failed;
                    }
                    match attempt.decide(&status, queried_at, began.elapsed()) {
                        Decision::Wait => {
                            // `ExecStartPre=` may run the same binary, which is no restart.
                            let wrapper = status.command_pid.or(status.pid);
                            if let Some(wrapper) = wrapper.filter(|_| !status.is_start_pending) {
                                let programs = self.install.executable_paths();
                                let seen = wrapper_watch::watch(wrapper, programs, POLL_INTERVAL);
                                attempt.record_children(seen.await);
                                continue;
                            }
                        }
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

    /// See `ProcessManager::finish_start`.
    pub(super) async fn await_start_job(&self) -> Result<(), Error> {
        let is_pending =
            |status: Result<ServiceStatus, Error>| status.is_ok_and(|it| it.is_start_pending);
        let Some(process) = self.cached_process() else {
            return Ok(());
        };
        if !is_pending(self.known_status().await) {
            return Ok(());
        }
        while is_pending(self.refresh_status().await) && process.is_running() {
            sleep(POLL_INTERVAL).await;
        }
        let why = format!(
            "it exited before {} had completed the start",
            self.backend.name()
        );
        process
            .is_running()
            .then_some(())
            .ok_or(Error::StartFailed { why })
    }

    /// See `ProcessManager::awaited_command`.
    pub(super) async fn find_awaited_command(&self, includes_stop: bool) -> Option<u32> {
        let Some(running) = self.cached_process() else {
            // The probes query the manager for as long as they find no process.
            self.cache().status.as_ref()?.1.command_pid?;
            let is_down = self.find().await.ok()?.is_none();
            return self
                .known_status()
                .await
                .ok()?
                .command_pid
                .filter(|_| is_down);
        };
        self.known_status().await.ok()?.stop_command_group?;
        let is_stopping = includes_stop && self.stop_record.process().await == Some(running);
        match is_stopping {
            true => self
                .query_status()
                .await
                .ok()?
                .command_pid
                .filter(|it| *it != running.pid),
            false => None,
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
}
