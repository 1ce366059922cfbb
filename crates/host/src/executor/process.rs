//! Actions that stop and start the database's process through its process manager.
//!
//! A process manager may start the database again as soon as it exits. `stop` therefore prepares that
//! next start before it sends the signal.
//!
//! - The *start lock* removes the installed binary's execute permission, so that nothing can start it
//!   while the data is copied or restored. `start` lifts the lock after all its other preparations.
//! - Several nodes on one host may have been started from the same binary, the *shared file*. Plans
//!   update a *private copy* of it for each node instead. Someone may still start a node from the shared
//!   file, and an older binary can lose data that a newer one wrote. `raise_shared` therefore replaces
//!   the shared file if it is older than the binary that is about to run. `follower` is `Some` only on a
//!   node that has a shared file.
//! - The *fence* is the set of firewall rules that keep clients from the database during a restart. It
//!   belongs to the `protector`, which is `None` if the data checks are disabled.
//! - Some databases elect a leader of their own. The *restart guard* is a file that records that this
//!   database is that leader. After a crash, the file blocks a start that would overwrite newer data on
//!   the database's followers. A planned stop deletes the file.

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
    /// Prepares the next start, and stops the database. If the database hangs and has to be killed, the
    /// output contains a note for the operator.
    ///
    /// The preparation takes the start lock if files must be copied or restored before the next start,
    /// and selects the settings for that start. The process manager is kept from restarting the database
    /// if `stays_down` is set, or if a copy of the whole data directory must be restored first.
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
        // This exit is planned, so it must neither count as a crash nor delay the next start as a crash
        // would.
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
                // The database may still be running, but its restart guard was deleted above. Make the
                // next health probe write that file again.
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

    /// Prepares for the manager to start the installed binary as soon as the old process exits: replaces
    /// the shared file if it is older than that binary. Does nothing under the start lock, which prevents
    /// such a start.
    async fn expect_automatic_start(&self) {
        if self.follower.is_some()
            && !self.is_locked().await
            && let Ok(Some(installed)) = self.installed().await
        {
            self.raise_shared(installed).await;
        }
    }

    /// Asks the database to stop, and waits for its exit. A database that had stopped responding before
    /// the request is watched, and is killed if it stays hung. Returns a description of that kill, if
    /// there was one.
    async fn stop_or_kill(
        &self,
        time_limit: Millis,
        stays_down: bool,
    ) -> Result<Option<Killed>, ManagerError> {
        let Some(watch) = self.watch_if_hung(time_limit).await else {
            let stopped = self.process.stop(time_limit.as_duration(), stays_down);
            return stopped.await.map(|()| None);
        };
        let mut stop = self.process.stop(watch.stop_limit(), stays_down);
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

    /// Allows the coming stop to signal the database again, if an earlier stop has timed out and the
    /// database is still healthy.
    ///
    /// A process is normally signaled only once, because a second signal could interrupt its final
    /// save. A healthy database is not saving: it has never received the signal, or has abandoned the
    /// stop, as Valkey does if it cannot save.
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

    /// Lifts the start lock, starts the database, and verifies that it runs the binary with this
    /// digest. Then runs the operator's `after_start` hook.
    pub(super) async fn start(
        &self,
        digest: &Digest,
        launch_config: LaunchConfig,
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        fail_point("start.before");
        self.prepare_start(*digest, launch_config).await?;
        // Refuse the start if the restart guard blocks it.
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
        // If a rollback cannot start the database, the host tries once more without the fence. If this
        // was that attempt, put back the rules that capture the peers' replicated writes. Otherwise this
        // call does nothing.
        self.step_back(true).await;
        fail_point("start.after");
        // Mark the database as running in PM2's saved process list, so that a reboot starts it.
        self.save_start().await;
        require_binary(running.digest, *digest)?;
        let time_left = time_limit
            .as_duration()
            .saturating_sub(started_at.elapsed());
        let hook_result = self.run_start_hook(running.identity, time_left).await;
        // A failed hook fails the start only in an update. A rollback or a recovery must not be blocked
        // by a broken hook, and is judged by the database's health alone.
        if is_update(launch_config) {
            hook_result?;
        }
        Ok(EffectOutput::Started {
            process: to_process(running.identity, self.process.restarts_after_crash()),
            digest: running.digest,
        })
    }

    /// Points the manager at this binary and its settings, updates the shared file, and lifts the start
    /// lock. Also passes on the binary's cached digest, so that the file need not be hashed again.
    async fn prepare_start(
        &self,
        digest: Digest,
        launch_config: LaunchConfig,
    ) -> Result<(), Failure> {
        // Fail if the database already runs another binary, which an operator may have started from the
        // shared file. The private copy must then stay locked, or the next reboot could start it on data
        // that a newer binary has written.
        if self.follower.is_some()
            && let Ok(Some(running)) = RunningProcess::find(&*self.process, &self.digests).await
        {
            require_binary(running.digest, digest)?;
        }
        // `relocate` points the process manager at the private copy. A rollback or a recovery must
        // start the database even if that fails.
        let relocated = self.relocate().await;
        if is_update(launch_config) {
            relocated?;
        }
        let is_running = self.is_probed_process_running();
        self.select_settings(Moment::Start { is_running }).await?;
        // Update the shared file before the unlock, because from then on any restart can run this
        // binary.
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
                // `is_own` blames the host instead of the release. That is right if the manager has not
                // executed the binary yet.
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

    /// Runs the `after_start` hook. While the fence is up, the hook's requests to the database would
    /// wait like those of any client. The hook then runs in the background, and its result is not
    /// awaited.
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
