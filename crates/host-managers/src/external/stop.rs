//! Stops the database with a signal, with the `stop` hook or through its manager.

use std::time::Duration;

use aegis_updates_host_os::installation::start_lock;
use aegis_updates_host_os::process::identity::ProcessIdentity;
use aegis_updates_host_os::process::subprocess;
use aegis_updates_host_os::storage::files::{self, io_context};
use tokio::time::{Instant, sleep, timeout};

use super::stop_record::StopKind;
use super::{EXIT_POLL_INTERVAL, ExternalManager};
use crate::error::Error;
use crate::manager::ProcessManager as _;
use crate::service::backend::ServiceStatus;
use crate::service::systemd::stop_guard::StopGuard;
use crate::stop::{StopMethod, StopSignal};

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
        let status = self.refresh_status().await?;
        let relies_on_lock = self.relies_on_lock(&status, stays_down);
        if relies_on_lock {
            let install = self.install.clone();
            let locked = files::run_blocking(move || start_lock::lock(&install)).await;
            locked.map_err(Error::Io)?;
        }
        let is_stopped_by_manager = stays_down && !relies_on_lock;
        // After a hook, the manager would start the shared binary, which is never locked.
        let must_move = relies_on_lock && self.starts_shared(&status);
        if is_stopped_by_manager || must_move || self.stop_method.command.is_empty() {
            self.request_stop(identity, stop_timeout, is_stopped_by_manager)
                .await?;
        } else {
            self.run_stop_hook(identity, stop_timeout).await?;
        }
        let time_left = stop_timeout.saturating_sub(started.elapsed());
        let wait_for_exit = async {
            while identity.is_running() {
                sleep(EXIT_POLL_INTERVAL).await;
            }
        };
        let on_timeout = |_| Error::StillStopping {
            timeout: stop_timeout,
        };
        timeout(time_left, wait_for_exit)
            .await
            .map_err(on_timeout)?;
        // This cancels the automatic restart. It would kill a wrapper that is still cleaning up.
        if relies_on_lock && status.pid == Some(identity.pid) {
            self.backend.stop().await?;
        }
        Ok(())
    }

    /// Whether the start lock must keep the database down, because the manager's own stop could cut
    /// the save short. A restart by the manager also ends that way, because only the start of a
    /// stopped service undoes all of its longer timeout.
    fn relies_on_lock(&self, status: &ServiceStatus, stays_down: bool) -> bool {
        let is_restarted_by_manager =
            !status.auto_restart || self.starts_shared(status) || self.has_edit();
        status.kills_early && (stays_down || is_restarted_by_manager)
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
            _ => self.stop_record.write(identity, time_limit, None).await,
        }
    }

    /// Asks the process to stop, unless it has been asked already. If `stays_down` is set, the
    /// manager must not restart it.
    pub(super) async fn request_stop(
        &self,
        identity: ProcessIdentity,
        time_limit: Duration,
        stays_down: bool,
    ) -> Result<(), Error> {
        let is_recorded = self.stop_record.process().await == Some(identity);
        if is_recorded {
            // Unlike a signal, a request to the manager is safe to repeat if it shows no stop in progress.
            let must_repeat = stays_down
                && self.stop_record.unconfirmed().await == Some(StopKind::StayDown)
                && !self.backend.would_signal_again().await?;
            if !must_repeat {
                return Ok(());
            }
        }
        let status = self.known_status().await?;
        // The plan failed to extend the timeout, so systemd could kill the database.
        let is_unguarded = status.missing_guard == Some(StopGuard::LongerTimeout);
        if is_unguarded && stays_down {
            self.check_can_stay_stopped().await?;
        }
        self.dependents
            .record(&*self.backend, Some(identity))
            .await?;
        let can_signal = status.auto_restart || is_unguarded;
        // A second SIGINT makes Valkey exit without saving, so only SIGTERM is repeated on a doubt.
        let is_repeatable =
            stays_down || !can_signal || self.stop_method.signal == StopSignal::Terminate;
        let unconfirmed = is_repeatable.then_some(StopKind::new(stays_down));
        self.stop_record
            .write(identity, time_limit, unconfirmed)
            .await?;
        let stop = async {
            match can_signal {
                _ if stays_down => self.backend.stop().await,
                _ if self.restart_changed(&status).await? => Ok(()),
                true => identity
                    .signal(self.stop_method.signal.to_signal())
                    .map_err(|error| {
                        Error::Io(io_context("signal", "the database".as_ref())(error))
                    }),
                // An earlier request has completed, so this one would restart the next process.
                false if !identity.is_running() => Ok(()),
                false => match self.backend.restart().await {
                    // The command can time out just before the process exits. `start` checks the rest.
                    Err(_) if !identity.is_running() => Ok(()),
                    result => result,
                },
            }
        };
        let result = stop.await;
        if result.is_err() {
            // With the record in place, the next attempt would only wait. An earlier request
            // keeps its record, because it may have been sent.
            if !is_recorded {
                self.stop_record.remove().await?;
            }
        } else if identity.is_running()
            && let Err(error) = self.stop_record.write(identity, time_limit, None).await
        {
            tracing::warn!(%error, "failed to record that the stop was requested");
        }
        result
    }

    /// See `ProcessManager::forget_overdue_stop`.
    pub(super) async fn remove_overdue_record(&self, stays_down: bool) -> Result<(), Error> {
        let stays_down = stays_down && !self.known_status().await?.kills_early;
        match self.stop_record.unconfirmed().await {
            Some(_) if self.backend.would_signal_again().await? => Ok(()),
            Some(kind) if kind == StopKind::new(stays_down) => self.stop_record.remove().await,
            _ => self.stop_record.remove_if_overdue().await,
        }
    }
}
