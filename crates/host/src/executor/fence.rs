//! Schedules the commands around a database restart so that the host's own firewall does not block them.
//!
//! During a restart, firewall rules (the *fence*) shut the database's clients out. The rules also divert
//! the writes that peers replicate, which the host stores and replays after the restart.
//!
//! The fence also blocks the systemd units that depend on the database, the operator's `after_start` hook,
//! and the commands that the process manager runs after a start. If the restart waited for such a command
//! while the command waited for the fence to end, neither would finish. Therefore:
//!
//! - Dependent units stop before the fence is raised, and start after it has ended.
//! - The commands that follow a start run in the background, and their results are collected once clients
//!   are let in.
//!
//! This file also lifts the fence when a restart goes wrong (`step_aside`, `step_back` and `review_fence`).
//! The fence belongs to the `protector`, which runs the host's data checks. Without a protector, there is
//! no fence.

use aegis_updates_host_managers::ManagerError;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{Failure, FailureKind, Ledger};
use tokio::time::timeout;

use super::Executor;

impl Executor {
    pub(super) fn shuts_clients_out(&self) -> bool {
        self.protector
            .as_ref()
            .is_some_and(|it| it.fence.shuts_clients_out())
    }

    /// Stops the dependent units before the fence is raised, while they can still finish their writes. A
    /// failure is only logged, because the units then stop together with the database. Does nothing if the
    /// host cannot shut this database's clients out, or if the fence is already up.
    pub(super) async fn stop_dependents(&self, time_limit: Millis) {
        if !self.adapter.can_refuse_clients() || self.shuts_clients_out() {
            return;
        }
        let _lock = self.dependents_lock.lock().await;
        let stopped = timeout(time_limit.as_duration(), self.process.stop_dependents()).await;
        if !matches!(stopped, Ok(Ok(()))) {
            tracing::warn!(
                ?stopped,
                "cannot stop the units that depend on the database"
            );
        }
    }

    /// Starts the dependent units again, unless the fence is up or a restart is about to raise it. A unit
    /// that starts behind the fence cannot connect, and could stay failed. Called every second.
    pub(super) async fn start_dependents(&self) -> Result<(), ManagerError> {
        let Ok(_lock) = self.dependents_lock.try_lock() else {
            return Ok(());
        };
        // `holds_writes` is set until the peers' writes that were stored during the restart are replayed.
        let is_restarting = |ledger: &Ledger| {
            ledger.data.holds_writes
                || matches!(
                    ledger.step(),
                    Some(Step::BackingUp | Step::Swapping | Step::Restarting)
                )
        };
        let protector = self.protector.as_ref();
        // After a failed restart, the ledger may still show a restart in progress. If the host has stopped
        // working on it and expects no rollback (`has_given_up`), no new fence will be raised.
        let may_raise_fence = self.adapter.can_refuse_clients()
            && protector.is_some_and(|it| !it.fence.has_given_up());
        // Until the executor has seen the ledger, it must assume that a restart is in progress.
        let must_wait = may_raise_fence
            && self
                .latest
                .borrow()
                .ledger
                .as_ref()
                .is_none_or(is_restarting);
        if must_wait || self.shuts_clients_out() {
            return Ok(());
        }
        self.process.start_dependents().await
    }
    /// Waits for the `after_start` hook of the new database process. Returns at once if no process is
    /// found, or if the update is not in `Step::Verifying`, the step that follows the start.
    pub(super) async fn await_hook(&self) -> Result<(), Failure> {
        let Some(time_limit) = self.start_timeout() else {
            return Ok(());
        };
        match self.process.find_process().await {
            Ok(Some(process)) => {
                self.hook_runner
                    .finish_after_start(process, time_limit.as_duration())
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Waits for the `after_start` hook and for the commands that the process manager runs after a
    /// start, such as `ExecStartPost=`. If one of them fails, an update fails too. A rollback ignores the
    /// failure, because it must bring the node back into service. Does nothing outside `Step::Verifying`.
    pub(super) async fn collect_start(&self) -> Result<(), Failure> {
        let Some(time_limit) = self.start_timeout() else {
            return Ok(());
        };
        // Without a fence, the start has already waited for the hook and for the manager's commands.
        if !self.adapter.can_refuse_clients() {
            return Ok(());
        }
        let manager = timeout(time_limit.as_duration(), self.process.finish_start());
        let (hook, manager) = tokio::join!(self.await_hook(), manager);
        let is_rollback = self
            .latest
            .borrow()
            .work()
            .is_some_and(|it| it.is_rollback());
        if is_rollback {
            return Ok(());
        }
        // Reaching `time_limit` is no failure. The manager has its own timeout for these commands. If the
        // manager then stops the database, the health checks after the update notice the exit.
        let manager = manager.unwrap_or(Ok(()));
        hook.and(manager.map_err(|error| Failure {
            // `is_own` blames the failure on this host, and not on the release. The release has passed its
            // verification, and the command may have failed only because the fence blocked its connection
            // to the database.
            is_own: true,
            ..Failure::new(FailureKind::Permanent, error.to_string())
        }))
    }
    /// Returns the plan's start timeout while the node is being verified.
    fn start_timeout(&self) -> Option<Millis> {
        let latest = self.latest.borrow();
        let is_verifying = latest.ledger.as_ref()?.step() == Some(Step::Verifying);
        is_verifying.then_some(latest.work()?.intent.deadlines.start)
    }

    /// Removes the firewall rules before a rollback's last attempt to start `binary`, the previous binary.
    /// It used to run on this host but now fails to start, so the rules may be the cause. The rules stay if
    /// the data files are not as `binary` left them.
    pub(super) async fn step_aside(&self, binary: Digest) {
        if let Some(protector) = &self.protector
            && let Err(why) = protector.fence.step_aside(binary).await
        {
            tracing::warn!(%why, "cannot remove the firewall rules");
        }
    }

    /// Ends the attempt that `step_aside` began. The host stores the peers' writes again, but clients stay
    /// admitted. `has_started` is true if the database started without the rules. The host then reports the
    /// rules as the cause of the earlier failures.
    pub(super) async fn step_back(&self, has_started: bool) {
        if let Some(protector) = &self.protector
            && let Err(why) = protector.fence.step_back(has_started).await
        {
            tracing::warn!(%why, "cannot store replicated writes again");
        }
    }

    /// If the host has given up on a failed restart and clients are still shut out, checks whether the
    /// fence must stay to protect the data, and otherwise lets clients in. Called every second.
    pub(super) async fn review_fence(&self) {
        let probe = self.latest.borrow().probe.clone();
        if let Some((protector, probe)) = self.protector.as_ref().zip(probe)
            && let Err(why) = protector.fence.review(&probe).await
        {
            tracing::warn!(%why, "cannot review why clients are shut out");
        }
    }
}
