//! Starts the database through its process manager, and verifies that it runs the expected binary.
//!
//! Once the start lock is lifted, the manager or a reboot can start the binary at any time. Everything that
//! the binary needs is therefore prepared before that.
//!
//! A rollback or a recovery must bring the node back, so it ignores some failures that fail an update.

use std::time::Duration;

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_managers::{ManagerError, RunningProcess};
use aegis_updates_host_os::ProcessIdentity;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_node::edit_phase::Moment;
use aegis_updates_node::host_machine::{EffectOutput, Failure, FailureKind, LaunchConfig};
use tokio::time::{Instant, timeout};

use super::Executor;
use super::failures::{process_failure, timed_out};
use super::fence::Attempt;
use super::probes::to_identity;

impl Executor {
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
        // The guard keeps a former replication leader from overwriting its followers' newer data.
        if let Some(why) = self.restart_guard_refusal().await {
            self.crashes.end_restart(None);
            return Err(process_failure(ManagerError::NotAllowed { why }));
        }
        let started_at = Instant::now();
        let started = self.launch(*digest, launch_config, time_limit).await;
        // From here on, an exit of this process counts as a crash.
        let new_process = started.as_ref().ok().map(|running| running.identity);
        self.crashes.end_restart(new_process);
        let running = match started {
            Ok(running) => running,
            Err(failure) => return Err(self.add_cause(failure).await),
        };
        // If this was a rollback's last attempt, made without the firewall rules, store the peers' writes
        // again.
        self.end_unfenced_attempt(Attempt::Started).await;
        fail_point("start.after");
        self.save_start_for_reboot().await;
        require_binary(running.digest, *digest)?;
        let time_left = time_limit
            .as_duration()
            .saturating_sub(started_at.elapsed());
        let hook_result = self.run_start_hook(running.identity, time_left).await;
        if is_update(launch_config) {
            hook_result?;
        }
        Ok(EffectOutput::Started {
            process: self.to_process(running.identity),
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
        // An operator may have started another binary from the file that several nodes share. This node's
        // private copy must then stay locked, or the next reboot could start it on data that a newer binary
        // has written.
        if self.shared_file.is_some()
            && let Ok(Some(running)) = RunningProcess::find(&*self.process, &self.digests).await
        {
            require_binary(running.digest, digest)?;
        }
        // If the binary is shared, make the manager start this node's private copy.
        let relocated = self.relocate().await;
        if is_update(launch_config) {
            relocated?;
        }
        // Choose between the operator's edited settings and the previous ones.
        let is_running = self.is_probed_process_running();
        self.select_settings(Moment::Start { is_running }).await?;
        self.upgrade_shared_file(digest).await;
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
