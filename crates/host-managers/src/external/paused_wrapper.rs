//! Pauses a wrapper that the start lock cannot hold, from just before the database's signal until
//! systemd stops the unit.
//!
//! A node's private copy is mounted when its unit starts, so a running wrapper never sees the locked file.
//! It would restart an earlier one, or the shared file with the release. systemd follows its signal with
//! SIGCONT, so any stop of the unit ends the pause, also without a daemon.
//!
//! If the database outlasts the stop timeout, the pause lasts as long as the start lock: until the next
//! stop or start.

use aegis_updates_host_os::{ProcessIdentity, proc, run_blocking};
use rustix::process::Signal;

use super::ExternalManager;
use super::stop_plan::{Earlier, FollowUp, Request, choose_stop};
use crate::service::backend::{ServiceStatus, Wrapping};
use crate::service::relocation::Relocation;
use crate::service::systemd::stop_guard::wrappers;

/// The database's ancestors in its unit, parent first. They continue when this is dropped.
pub(super) struct PausedWrapper(Vec<ProcessIdentity>);

impl PausedWrapper {
    /// Leaves the processes as they are, for the next stop or start.
    pub(super) fn keep_paused(mut self) {
        self.0.clear();
    }

    fn send<'a>(processes: impl Iterator<Item = &'a ProcessIdentity>, signal: Signal) {
        for process in processes {
            if let Err(error) = process.signal(signal) {
                tracing::warn!(pid = process.pid, ?signal, %error, "failed to signal the wrapper");
            }
        }
    }
}

impl Drop for PausedWrapper {
    fn drop(&mut self) {
        Self::send(self.0.iter(), Signal::CONT);
    }
}

impl ExternalManager {
    pub(super) async fn pause_wrapper(
        &self,
        database: ProcessIdentity,
        status: &ServiceStatus,
        stays_down: bool,
    ) -> Option<PausedWrapper> {
        if status.wrapping == Wrapping::None || self.install.shared().is_none() {
            return None;
        }
        let paused = self.find_wrapper(database).await?;
        // The `stop` hook and the unit's own `ExecStop=` may need the wrapper. The plan's script pauses
        // it after the latter.
        let plan = choose_stop(self.stop_facts(status, stays_down, Earlier::None));
        if plan.follow_up == FollowUp::StopService && plan.request != Request::Hook {
            // The outermost comes first, because `runuser` stops itself when it sees its child stop.
            PausedWrapper::send(paused.0.iter().rev(), Signal::STOP);
        }
        Some(paused)
    }

    /// Takes over the wrapper that an earlier stop has left paused, if its database still runs.
    pub(super) async fn take_paused_wrapper(&self) -> Option<PausedWrapper> {
        let database = self.cached_process()?;
        match self.has_paused_wrapper().await {
            true => self.find_wrapper(database).await,
            false => None,
        }
    }

    async fn find_wrapper(&self, database: ProcessIdentity) -> Option<PausedWrapper> {
        let Relocation::Systemd { unit } = self.backend.relocation()? else {
            return None;
        };
        let processes = run_blocking(move || wrappers(&unit, database.pid)).await;
        Some(PausedWrapper(processes))
    }

    /// Whether a stop that timed out, or whose daemon was killed, has left the wrapper paused.
    pub(super) async fn has_paused_wrapper(&self) -> bool {
        if self.install.shared().is_none() {
            return false;
        }
        let main = self.known_status().await.ok().and_then(|it| it.command_pid);
        main.is_some_and(proc::is_paused)
    }
}
