//! Orders a restart's own commands around the fence (R18). Dependent units stop before it and start
//! after it. The commands that follow a start run beside the verification.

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

    /// Lets the dependent units finish their writes. After a failure, they stop with the database.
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

    /// Starts them once clients are let in. An earlier start could leave them failed.
    pub(super) async fn start_dependents(&self) -> Result<(), ManagerError> {
        let Ok(_lock) = self.dependents_lock.try_lock() else {
            return Ok(());
        };
        let is_restarting = |ledger: &Ledger| {
            ledger.holds_writes
                || matches!(
                    ledger.step(),
                    Some(Step::BackingUp | Step::Swapping | Step::Restarting)
                )
        };
        let must_wait = self.adapter.can_refuse_clients()
            && self
                .protector
                .as_ref()
                .is_some_and(|it| !it.fence.has_given_up())
            && self
                .latest
                .borrow()
                .ledger
                .as_ref()
                .is_none_or(is_restarting);
        match must_wait || self.shuts_clients_out() {
            true => Ok(()),
            false => self.process.start_dependents().await,
        }
    }

    /// Waits for the `after_start` hook of the process that is being verified.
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

    /// Collects the results of the hook and of the manager's start job. Neither fails a rollback.
    pub(super) async fn collect_start(&self) -> Result<(), Failure> {
        let Some(time_limit) = self
            .start_timeout()
            .filter(|_| self.adapter.can_refuse_clients())
        else {
            return Ok(());
        };
        let job = timeout(time_limit.as_duration(), self.process.finish_start());
        let (hook, job) = tokio::join!(self.await_hook(), job);
        if self
            .latest
            .borrow()
            .work()
            .is_some_and(|it| it.is_rollback())
        {
            return Ok(());
        }
        // The manager has its own timeout, and the soak notices if that ends the process. The release
        // has passed its verification, and the wait may have failed the command.
        let job = job.unwrap_or(Ok(())).map_err(|it| Failure {
            is_own: true,
            ..Failure::new(FailureKind::Permanent, it.to_string())
        });
        hook.and(job)
    }

    /// Returns the plan's start timeout while the node is being verified.
    fn start_timeout(&self) -> Option<Millis> {
        let latest = self.latest.borrow();
        let is_verifying = latest.ledger.as_ref()?.step() == Some(Step::Verifying);
        is_verifying.then_some(latest.work()?.intent.deadlines.start)
    }

    pub(super) async fn step_aside(&self, binary: Digest) {
        if let Some(protector) = &self.protector
            && let Err(why) = protector.fence.step_aside(binary).await
        {
            tracing::warn!(%why, "cannot remove the firewall rules");
        }
    }

    pub(super) async fn step_back(&self, has_started: bool) {
        if let Some(protector) = &self.protector
            && let Err(why) = protector.fence.step_back(has_started).await
        {
            tracing::warn!(%why, "cannot store replicated writes again");
        }
    }

    pub(super) async fn review_fence(&self) {
        let probe = self.latest.borrow().probe.clone();
        if let Some((protector, probe)) = self.protector.as_ref().zip(probe)
            && let Err(why) = protector.fence.review(&probe).await
        {
            tracing::warn!(%why, "cannot review why clients are shut out");
        }
    }
}
