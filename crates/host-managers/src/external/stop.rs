//! Stops the database with a signal, with the `stop` hook or through its manager.

use std::time::Duration;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{ProcessIdentity, run_blocking, run_subprocess, start_lock};
use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::stop_plan::{Earlier, Exit, FollowUp, Request, StopFacts, StopPlan, choose_stop};
use super::stop_record::StopKind;
use super::{EXIT_POLL_INTERVAL, ExternalManager};
use crate::error::Error;
use crate::manager::ProcessManager as _;
use crate::service::backend::{ServiceState, ServiceStatus};
use crate::service::change::ServiceChange;
use crate::service::systemd::stop_guard::StopGuard;
use crate::stop::StopMethod;

const SURVIVOR_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A wrapper that outlasts this is left to its manager, which `KillMode=none` tells to spare it.
const WRAPPER_EXIT_WAIT: Duration = Duration::from_secs(5);

async fn await_exit(process: ProcessIdentity) {
    while process.is_running() {
        sleep(EXIT_POLL_INTERVAL).await;
    }
}

impl ExternalManager {
    /// See `ProcessManager::stop`.
    pub(super) async fn stop_and_wait(
        &self,
        stop_timeout: Duration,
        stays_down: bool,
    ) -> Result<(), Error> {
        let Some(identity) = self.find().await? else {
            self.dependents.record(&*self.backend, None).await?;
            // The manager may be about to restart the database.
            return if stays_down || self.is_restart_held() || self.has_paused_wrapper().await {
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
        let status = self.refresh_status().await?;
        let wrapper = status.command_pid.and_then(ProcessIdentity::from_pid);
        let was_paused = self.has_paused_wrapper().await;
        // The wrapper continues when this function ends, unless the database may still be saving.
        let paused = self.pause_wrapper(identity, &status, stays_down).await;
        let plan = self
            .request_stop(identity, stop_timeout, stays_down)
            .await?;
        let time_left = stop_timeout.saturating_sub(started.elapsed());
        let exit = async {
            tokio::select! {
                () = await_exit(identity) => {}
                () = self.signal_survivor(identity), if plan.follow_up == FollowUp::SignalSurvivor => {
                    await_exit(identity).await;
                }
            }
        };
        if timeout(time_left, exit).await.is_err() {
            if let Some(paused) = paused {
                paused.keep_paused();
            }
            return Err(Error::StillStopping {
                timeout: stop_timeout,
            });
        }
        let await_wrapper = async |limit| {
            if let Some(wrapper) = wrapper {
                let _ = timeout(limit, await_exit(wrapper)).await;
            }
        };
        if plan.follow_up == FollowUp::StopService || was_paused {
            await_wrapper(self.backend.cleanup_time()).await;
            self.backend.stop().await?;
        }
        if plan.follow_up != FollowUp::None || was_paused {
            // Once the lock is lifted, it could start a database that the manager's stop then ends.
            await_wrapper(WRAPPER_EXIT_WAIT).await;
        }
        Ok(())
    }

    /// See `FollowUp::SignalSurvivor`. Returns once it has sent the signal.
    async fn signal_survivor(&self, identity: ProcessIdentity) {
        loop {
            sleep(SURVIVOR_POLL_INTERVAL).await;
            let status = self.query_status().await;
            if status.is_ok_and(|it| it.state != ServiceState::Up)
                && identity.signal(Signal::TERM).is_ok()
            {
                return;
            }
        }
    }

    /// Asks the process to stop, unless it has been asked already. Returns the plan that it follows.
    pub(super) async fn request_stop(
        &self,
        identity: ProcessIdentity,
        time_limit: Duration,
        stays_down: bool,
    ) -> Result<StopPlan, Error> {
        let status = self.known_status().await?;
        let earlier = self.earlier_request(identity).await?;
        let plan = choose_stop(self.stop_facts(&status, stays_down, earlier));
        if plan.locks_start {
            let install = self.install.clone();
            let locked = run_blocking(move || start_lock::lock(&install)).await;
            locked.map_err(Error::Io)?;
        }
        match plan.request {
            Request::Wait => return Ok(plan),
            Request::Hook => {
                return self
                    .run_stop_hook(identity, time_limit)
                    .await
                    .map(|()| plan);
            }
            Request::Stop { is_doubtful: true } => self.check_can_stay_stopped().await?,
            _ => {}
        }
        self.dependents
            .record(&*self.backend, Some(identity))
            .await?;
        self.stop_record
            .write(identity, time_limit, plan.request.repeatable_as())
            .await?;
        let result = self.send(plan.request, identity, &status).await;
        if result.is_err() {
            // With the record in place, the next attempt would only wait. An earlier request
            // keeps its record, because it may have been sent.
            if earlier == Earlier::None {
                self.stop_record.remove().await?;
            }
        } else if identity.is_running()
            && let Err(error) = self.stop_record.write(identity, time_limit, None).await
        {
            tracing::warn!(%error, "failed to record that the stop was requested");
        }
        result.map(|()| plan)
    }

    async fn earlier_request(&self, identity: ProcessIdentity) -> Result<Earlier, Error> {
        if !self.stop_record.may_name(identity).await {
            return Ok(Earlier::None);
        }
        let is_repeatable = self.stop_record.unconfirmed().await == Some(StopKind::StayDown)
            && !self.backend.would_signal_again().await?;
        Ok(match is_repeatable {
            true => Earlier::RepeatableStop,
            false => Earlier::MayBeSent,
        })
    }

    pub(super) fn stop_facts(
        &self,
        status: &ServiceStatus,
        stays_down: bool,
        earlier: Earlier,
    ) -> StopFacts {
        StopFacts {
            stays_down,
            auto_restart: status.auto_restart,
            kills_early: status.kills_early,
            is_unguarded: status.missing_guard == Some(StopGuard::LongerTimeout),
            is_restart_held: self.is_restart_held(),
            wrapping: status.wrapping,
            starts_shared: self.starts_shared(status),
            has_edit: self.has_edit(),
            has_hook: !self.stop_method.command.is_empty(),
            signal: self.stop_method.signal,
            manager_signal: status.stop_signal,
            earlier,
        }
    }

    /// See `StopFacts::is_restart_held`. Only a unit that may be stopped gets a stop guard.
    fn is_restart_held(&self) -> bool {
        let cleanup = self.backend.pending_cleanup();
        matches!(cleanup, Some(ServiceChange::RemoveStopGuard { .. }))
            && start_lock::is_locked(&self.install)
    }

    async fn send(
        &self,
        request: Request,
        identity: ProcessIdentity,
        status: &ServiceStatus,
    ) -> Result<(), Error> {
        match request {
            Request::Wait | Request::Hook => Ok(()),
            Request::Stop { .. } => self.backend.stop().await,
            Request::Change { otherwise } => match self.restart_changed(status).await? {
                true => Ok(()),
                false => self.end_process(otherwise, identity).await,
            },
            Request::Exit(exit) => self.end_process(exit, identity).await,
        }
    }

    async fn end_process(&self, exit: Exit, identity: ProcessIdentity) -> Result<(), Error> {
        match exit {
            Exit::Signal(signal) => identity
                .signal(signal.to_signal())
                .map_err(|error| Error::Io(io_context("signal", "the database".as_ref())(error))),
            // An earlier request has completed, so this one would restart the next process.
            Exit::Restart if !identity.is_running() => Ok(()),
            Exit::Restart => match self.backend.restart().await {
                // The command can time out just before the process exits. `start` checks the rest.
                Err(_) if !identity.is_running() => Ok(()),
                result => result,
            },
        }
    }

    async fn run_stop_hook(
        &self,
        identity: ProcessIdentity,
        time_limit: Duration,
    ) -> Result<(), Error> {
        let StopMethod { command, node, .. } = &self.stop_method;
        match run_subprocess(command, node, "", time_limit).await {
            // A client may report an error just because the database has exited.
            Err(error) if identity.is_running() => Err(Error::manager(
                self.backend.name(),
                format!("hook stop failed: {error}"),
            )),
            _ => self.stop_record.write(identity, time_limit, None).await,
        }
    }

    /// See `ProcessManager::forget_overdue_stop`.
    pub(super) async fn remove_overdue_record(&self, stays_down: bool) -> Result<(), Error> {
        let facts = self.stop_facts(&self.known_status().await?, stays_down, Earlier::None);
        let stops_service = matches!(choose_stop(facts).request, Request::Stop { .. });
        match self.stop_record.unconfirmed().await {
            Some(_) if self.backend.would_signal_again().await? => Ok(()),
            Some(kind) if kind == StopKind::new(stops_service) => self.stop_record.remove().await,
            _ => self.stop_record.remove_if_overdue().await,
        }
    }
}
