//! Actions that stop and start the database's process through its process manager.
//!
//! A stop first makes sure that whatever the manager starts next is safe: the start lock, the settings
//! and the shared binary are in place before the signal. A start lifts the lock last, for the same
//! reason. `hang` ends a stop that a hung database ignores.

use std::time::Duration;

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_managers::{ManagerError, RunningProcess};
use aegis_updates_host_os::{ProcessIdentity, proc, run_blocking};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_node::edit_phase::Moment;
use aegis_updates_node::host_machine::{
    DataOutcome, EffectOutput, Failure, FailureKind, LaunchConfig, Process,
};
use tokio::time::{Instant, timeout};

use super::Executor;
use super::failures::{process_failure, timed_out};
use super::hang::Killed;

const HEALTH_TIMEOUT: Millis = Millis::seconds(2);

impl Executor {
    /// Stops the database. The process manager must not restart it if `stays_down` is set or its
    /// data must be restored first.
    pub(super) async fn stop(
        &self,
        time_limit: Millis,
        stays_down: bool,
    ) -> Result<EffectOutput, Failure> {
        fail_point("stop.before");
        let stays_down = self.hold_start().await? || stays_down;
        self.prepare_service(stays_down).await?;
        self.select_settings(Moment::Stop { stays_down }).await?;
        if !stays_down {
            self.expect_automatic_start().await;
        }
        self.forget_refused_stop(stays_down).await;
        self.crashes.begin_restart();
        self.release_restart_guard().await;
        // The unit's own `ExecStop=` may have to reach the database through the fence.
        if let Some(protector) = &self.protector {
            protector.fence.admit_stop_command().await;
        }
        let stopped = Box::pin(self.stop_or_kill(time_limit, stays_down)).await;
        if let Some(protector) = &self.protector {
            protector.fence.end_admission().await;
        }
        let killed = match stopped {
            Ok(killed) => killed,
            Err(error) => {
                self.role_recorder.invalidate().await;
                return Err(self.describe_failed_stop(error).await);
            }
        };
        fail_point("stop.after");
        Ok(killed.map_or(EffectOutput::Nothing, |killed| {
            EffectOutput::Data(DataOutcome {
                notes: vec![NodeFinding::notice(killed)],
                ..DataOutcome::default()
            })
        }))
    }

    /// Raises the shared binary if the manager may start the installed one as soon as this process exits.
    async fn expect_automatic_start(&self) {
        if self.follower.is_some()
            && !self.is_locked().await
            && let Ok(Some(installed)) = self.installed().await
        {
            self.raise_shared(installed).await;
        }
    }

    /// Asks the database to stop, and waits for its exit. Returns the kill if it hung and needed one.
    async fn stop_or_kill(
        &self,
        time_limit: Millis,
        stays_down: bool,
    ) -> Result<Option<Killed>, ManagerError> {
        let Some(watch) = self.watch_if_hung(time_limit).await else {
            let stopped = self.process.stop(time_limit.as_duration(), stays_down);
            return stopped.await.map(|()| None);
        };
        // A kill that is due at the end of the time limit must still complete this stop.
        let time_limit = time_limit.as_duration().saturating_add(watch.delay_max());
        let mut stop = self.process.stop(time_limit, stays_down);
        let (stopped, killed) = tokio::select! {
            biased;
            stopped = &mut stop => (stopped, None),
            killed = watch.kill_when_due(&self.adapter) => (stop.await, killed),
        };
        watch.finish().await;
        stopped.map(|()| killed)
    }

    async fn describe_failed_stop(&self, error: ManagerError) -> Failure {
        let is_still_running = matches!(error, ManagerError::StillStopping { .. });
        let mut failure = process_failure(error);
        if is_still_running && let Some(hint) = self.explain_slow_exit().await {
            failure.detail = format!("{}; {hint}", failure.detail);
        }
        failure
    }

    /// Allows another signal if the database is healthy after an earlier stop has timed out, or may
    /// never have been sent. Valkey abandons a stop if it cannot save. An unhealthy database may still be saving.
    async fn forget_refused_stop(&self, stays_down: bool) {
        if !self.process.is_stopping().await {
            return;
        }
        let peers = self.link.peers();
        let probe = Box::pin(self.adapter.probe(&peers, HEALTH_TIMEOUT)).await;
        if probe.health.healthy
            && let Err(error) = self.process.forget_overdue_stop(stays_down).await
        {
            tracing::warn!(%error, "failed to clear the earlier stop request");
        }
    }

    /// Names the connections that keep a database alive after it has closed its port.
    async fn explain_slow_exit(&self) -> Option<String> {
        let port = self.paths.port;
        let clients = run_blocking(move || proc::clients_of_closed_port(port)).await?;
        let clients: Vec<String> = clients.iter().map(ToString::to_string).collect();
        let clients: Vec<&str> = clients.iter().map(String::as_str).collect();
        (!clients.is_empty()).then(|| {
            format!(
                "it has closed its port but still has connections from {}. Disconnect those clients, and it can exit",
                format_names(&clients)
            )
        })
    }

    /// Restores the binary's execute permission if it was removed, starts the database, and
    /// verifies that it runs the binary with this digest. Then runs the `after_start` hook.
    pub(super) async fn start(
        &self,
        digest: &Digest,
        launch_config: LaunchConfig,
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        fail_point("start.before");
        self.prepare_start(*digest, launch_config).await?;
        if let Some(why) = self.crashed_leader_hold().await {
            self.crashes.end_restart(None);
            return Err(process_failure(ManagerError::NotAllowed { why }));
        }
        let started_at = Instant::now();
        let started = self.launch(*digest, launch_config, time_limit).await;
        self.crashes
            .end_restart(started.as_ref().ok().map(|running| running.identity));
        let running = match started {
            Ok(running) => running,
            Err(failure) => return Err(self.add_cause(failure).await),
        };
        self.step_back(true).await;
        fail_point("start.after");
        self.save_start().await;
        require_binary(running.digest, *digest)?;
        let time_left = time_limit
            .as_duration()
            .saturating_sub(started_at.elapsed());
        let hook_result = self.run_start_hook(running.identity, time_left).await;
        // A broken hook must not block a rollback, so there the database's health decides.
        if is_update(launch_config) {
            hook_result?;
        }
        Ok(EffectOutput::Started {
            process: to_process(running.identity, self.process.restarts_after_crash()),
            digest: running.digest,
        })
    }

    /// Points the manager at this binary and its settings, and then lifts the start lock.
    async fn prepare_start(
        &self,
        digest: Digest,
        launch_config: LaunchConfig,
    ) -> Result<(), Failure> {
        // An operator may have started the shared file. Moving the node and unlocking its copy would
        // let the next reboot start an older binary on that process's data.
        if self.follower.is_some()
            && let Ok(Some(running)) = RunningProcess::find(&*self.process, &self.digests).await
        {
            require_binary(running.digest, digest)?;
        }
        // A rollback or a recovery must start the database even if the move fails.
        let relocated = self.relocate().await;
        if is_update(launch_config) {
            relocated?;
        }
        let is_running = self.is_probed_process_running();
        self.select_settings(Moment::Start { is_running }).await?;
        // This also precedes the unlock, after which any restart can run the binary.
        self.raise_shared(digest).await;
        self.unlock_start().await?;
        let installed = self
            .digests
            .cached_at(self.paths.install.program(), &digest);
        self.process.set_installed_digest(installed);
        Ok(())
    }

    fn is_probed_process_running(&self) -> bool {
        let latest = self.latest.borrow();
        let process = latest.probe.as_ref().and_then(|it| it.process);
        process.is_some_and(|it| to_identity(it).is_running())
    }

    /// Has the manager start the database, and identifies the binary that it runs.
    async fn launch(
        &self,
        digest: Digest,
        launch_config: LaunchConfig,
        time_limit: Millis,
    ) -> Result<RunningProcess, Failure> {
        let started = async {
            let identity = self.process.start(digest, launch_config).await?;
            let running = RunningProcess::from_identity(identity, &self.digests).await?;
            running.ok_or_else(|| ManagerError::StartFailed {
                why: "the process exited immediately".to_owned(),
            })
        };
        match timeout(time_limit.as_duration(), started).await {
            Ok(started) => started.map_err(process_failure),
            Err(_) => Err(Failure {
                // The release is not to blame if the manager has yet to execute it.
                is_own: self.process.is_preparing_start(),
                ..timed_out("starting the database", time_limit)
            }),
        }
    }

    /// Adds what the manager and the database's log show about a failed start.
    async fn add_cause(&self, mut failure: Failure) -> Failure {
        let cause = self.describe_failure().await;
        if let Some(cause) = cause.filter(|cause| !failure.detail.contains(cause)) {
            failure.detail = format!("{}; {cause}", failure.detail);
        }
        failure
    }

    /// Runs the `after_start` hook. Behind the fence it would wait like any client, so it then runs in
    /// the background.
    async fn run_start_hook(
        &self,
        process: ProcessIdentity,
        time_left: Duration,
    ) -> Result<(), Failure> {
        let runner = self.hook_runner.clone();
        let hook = async move { runner.on_started(process, time_left).await };
        if self.shuts_clients_out() {
            tokio::spawn(hook);
            return Ok(());
        }
        hook.await
    }
}

/// Whether a plan's update starts the database, as opposed to a rollback or a recovery.
const fn is_update(launch_config: LaunchConfig) -> bool {
    matches!(launch_config, LaunchConfig::Configured { .. })
}

fn require_binary(actual: Digest, expected: Digest) -> Result<(), Failure> {
    if actual == expected {
        return Ok(());
    }
    let (actual, expected) = (actual.short(), expected.short());
    let detail = format!("the database started with binary {actual} instead of {expected}");
    // The release did not run, so it is not to blame.
    Err(Failure {
        is_own: true,
        ..Failure::new(FailureKind::Permanent, detail)
    })
}

pub(super) const fn to_identity(process: Process) -> ProcessIdentity {
    ProcessIdentity {
        pid: process.pid,
        start_ticks: process.start_time,
    }
}

/// Converts a process identity to the state machine's `Process`. `auto_restarts` is whether the
/// process manager restarts it after a crash.
pub(crate) fn to_process(identity: ProcessIdentity, auto_restarts: bool) -> Process {
    Process {
        pid: identity.pid,
        start_time: identity.start_ticks,
        supervised: auto_restarts,
    }
}
