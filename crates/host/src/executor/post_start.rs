//! Collects the results of the commands that follow a start of the database: the operator's `after_start`
//! hook, and the process manager's own, such as `ExecStartPost=`.
//!
//! The fence blocks those commands like any other client. If the restart waited for one while it waited
//! for the fence to end, neither would finish. They therefore run in the background, and the executor
//! waits for them later.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{Failure, FailureKind};
use tokio::time::timeout;

use super::Executor;

impl Executor {
    /// Waits for the `after_start` hook alone. The executor needs that before it repeats a comparison, because
    /// the hook may unlock the vault. Does nothing without a process, or outside `Step::Verifying`.
    pub(super) async fn await_start_hook(&self) -> Result<(), Failure> {
        let Some(time_limit) = self.start_timeout_while_verifying() else {
            return Ok(());
        };
        let Ok(Some(process)) = self.process.find_process().await else {
            return Ok(());
        };
        self.hook_runner
            .finish_after_start(process, time_limit.as_duration())
            .await
    }

    /// Waits for the hook and for the process manager's commands, once the fence has ended. If one of them
    /// fails, an update fails too. A rollback ignores the failure, because it must bring the node back into
    /// service. Does nothing outside `Step::Verifying`.
    pub(super) async fn await_start_commands(&self) -> Result<(), Failure> {
        let Some(time_limit) = self.start_timeout_while_verifying() else {
            return Ok(());
        };
        // Without a fence, the start has already waited for the hook and for the manager's commands.
        if !self.adapter.can_refuse_clients() {
            return Ok(());
        }
        let manager = timeout(time_limit.as_duration(), self.process.finish_start());
        let (hook, manager) = tokio::join!(self.await_start_hook(), manager);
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
        hook?;
        manager.map_err(|error| Failure {
            // The release has passed its verification, and the command may have failed only because of the
            // fence. So blame this host, and not the release.
            is_own: true,
            ..Failure::new(FailureKind::Permanent, error.to_string())
        })
    }

    /// Returns the plan's start timeout, or `None` unless the node is being verified.
    fn start_timeout_while_verifying(&self) -> Option<Millis> {
        let latest = self.latest.borrow();
        if latest.ledger.as_ref()?.step() != Some(Step::Verifying) {
            return None;
        }
        Some(latest.work()?.intent.deadlines.start)
    }
}
