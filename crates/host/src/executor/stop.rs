//! Stops the database through its process manager.
//!
//! A process manager may start the database again as soon as it exits. `stop` therefore prepares that next
//! start before it sends the signal.
//!
//! The *restart guard* keeps a primary that has exited outside a plan from starting again and overwriting its
//! replicas' data. It relies on a file in which the health probes record the database's role. A planned stop
//! deletes that file.

use aegis_updates_fail_point::fail_point;
use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::{proc, run_blocking, step_span};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_node::edit_phase::Moment;
use aegis_updates_node::host_machine::{DataOutcome, EffectOutput, Failure};

use super::Executor;
use super::failures::process_failure;
use super::hang::Killed;

const HEALTH_TIMEOUT: Millis = Millis::seconds(2);

impl Executor {
    /// Prepares the next start, and stops the database. If the database hangs and has to be killed, the
    /// output contains a note for the operator.
    pub(super) async fn stop(
        &self,
        time_limit: Millis,
        stays_down: bool,
    ) -> Result<EffectOutput, Failure> {
        fail_point("stop.before");
        // Wait until the node's last writes have reached its peers.
        if let Some(protector) = &self.protector {
            step_span("outgoing_writes", protector.fence.before_stop()).await;
        }
        let stays_down = self.prepare_next_start(stays_down).await?;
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
                // The database may still be running, so make the next health probe write the restart
                // guard's file again.
                self.role_recorder.invalidate().await;
                return Err(self.describe_failed_stop(error).await);
            }
        };
        fail_point("stop.after");
        let Some(killed) = killed else {
            return Ok(EffectOutput::Nothing);
        };
        Ok(EffectOutput::Data(DataOutcome {
            notes: vec![NodeFinding::notice(killed)],
            ..DataOutcome::default()
        }))
    }

    /// Prepares what the process manager does after the exit. Returns whether it must keep the database
    /// down: if the plan demands that (`stays_down`), or if a whole copy of the data will be restored.
    async fn prepare_next_start(&self, mut stays_down: bool) -> Result<bool, Failure> {
        let installed = self.installed().await;
        if let Some(protector) = &self.protector
            && let Ok(Some(installed)) = installed
        {
            // If files must be copied or restored first, nothing may start the binary yet. The swap has
            // normally taken the start lock, but a plain restart or a retry has no swap.
            if protector.delays_start_of(installed).await {
                self.lock_start().await?;
            }
            stays_down |= protector.has_whole_copy(installed).await;
        }
        self.prepare_service_for_stop(stays_down).await?;
        self.select_settings(Moment::Stop { stays_down }).await?;
        // `shared_file` is a binary that several nodes on this host run. If the manager may start the database
        // at once, that file must by then be no older than this node's installed binary.
        if !stays_down
            && self.shared_file.is_some()
            && !self.is_start_locked().await
            && let Ok(Some(installed)) = self.installed().await
        {
            self.upgrade_shared_file(installed).await;
        }
        Ok(stays_down)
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
}
