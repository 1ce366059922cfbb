//! Stops the systemd units that depend on the database before a restart, and starts them again after it.
//!
//! The fence shuts those units out like any other client. They therefore stop before the fence is raised,
//! while they can still finish their writes. They start after it has ended, because a unit that starts
//! behind the fence cannot connect, and could stay failed.

use aegis_updates_host_managers::ManagerError;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::progress::Step;
use tokio::time::timeout;

use super::Executor;

impl Executor {
    /// Stops the dependent units, if a fence is still to be raised. A failure is only logged, because the
    /// units then stop together with the database.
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

    /// Starts the dependent units again, unless the fence is up or may be raised soon. Called every second.
    pub(super) async fn start_dependents(&self) -> Result<(), ManagerError> {
        let Ok(_lock) = self.dependents_lock.try_lock() else {
            return Ok(());
        };
        let expects_fence = self.can_raise_fence() && self.may_be_restarting();
        if expects_fence || self.shuts_clients_out() {
            return Ok(());
        }
        self.process.start_dependents().await
    }

    /// After a failed restart, the ledger may still show a restart in progress. But if the host has given
    /// up on it and expects no rollback, no new fence will be raised.
    fn can_raise_fence(&self) -> bool {
        let protector = self.protector.as_ref();
        self.adapter.can_refuse_clients() && protector.is_some_and(|it| !it.fence.has_given_up())
    }

    /// Whether the ledger shows a restart in progress, or is not known yet.
    fn may_be_restarting(&self) -> bool {
        let latest = self.latest.borrow();
        let Some(ledger) = &latest.ledger else {
            return true;
        };
        // `holds_writes` is set until the peers' writes that were stored during the restart are replayed.
        ledger.data.holds_writes
            || matches!(
                ledger.step(),
                Some(Step::BackingUp | Step::Swapping | Step::Restarting)
            )
    }
}
