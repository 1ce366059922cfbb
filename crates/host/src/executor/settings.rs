//! Lets a restart apply an operator's edit of the database's settings (its arguments and
//! environment), and lets a rollback undo it.
//!
//! The module `protection::settings` detects the edit, and tracks whether it has been applied. The methods
//! here call that module at each stop, start and health probe. They do nothing without a protector.

use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::edit_phase::Moment;
use aegis_updates_node::host_machine::{Failure, ManagerStatus, Phase};

use super::Executor;
use super::failures::process_failure;

impl Executor {
    /// Chooses whether the installed binary's next start gets the edited settings or the previous ones.
    /// Runs before each stop and each start, and `moment` says which of the two is next.
    pub(super) async fn select_settings(&self, moment: Moment) -> Result<(), Failure> {
        let Some(protector) = &self.protector else {
            return Ok(());
        };
        let Some(installed) = self.installed().await.map_err(process_failure)? else {
            return Ok(());
        };
        let work = self.latest.borrow().work().cloned();
        Box::pin(protector.settings.select(work.as_ref(), installed, moment)).await
    }

    /// Tells `protection::settings` that the restarted database is healthy. If clients can reach the
    /// database by then, an applied edit becomes permanent, and a rollback no longer undoes it. Called
    /// every second.
    pub(super) async fn settle_settings(&self) {
        if self.is_healthy_after_restart()
            && let Some(protector) = &self.protector
        {
            protector.settings.settle().await;
        }
    }

    /// Whether the latest probe is healthy, and describes the new process instead of the old one.
    fn is_healthy_after_restart(&self) -> bool {
        let latest = self.latest.borrow();
        let (Some(work), Some(probe)) = (latest.work(), &latest.probe) else {
            return false;
        };
        let is_restarting = work.phase == Phase::At(Step::Restarting);
        let is_from_current_phase = probe.at_ms > work.since_ms;
        !is_restarting && is_from_current_phase && probe.database.healthy
    }

    /// Adds a description of the edit to a probe's `status`, while the edit may explain a failure. If the
    /// update fails, the cluster then names the edit as a possible cause, and does not quarantine the
    /// release (block it from further plans).
    ///
    /// The description is added while the work is in progress. If the work fails after its commit point,
    /// the description is also added until the node is back in rotation.
    pub(super) fn with_settings(&self, status: ManagerStatus) -> ManagerStatus {
        let latest = self.latest.borrow();
        let is_out = latest.ledger.as_ref().is_some_and(|it| !it.rotation.ready);
        let work = latest.work().filter(|work| match &work.phase {
            // The work has ended, and `answer` is the result that the host has reported.
            Phase::Answered { answer, .. } => {
                is_out && work.past_commit_point && matches!(answer, IntentResult::Failed { .. })
            }
            _ => true,
        });
        ManagerStatus {
            changed_settings: work
                .and_then(|work| self.protector.as_ref()?.settings.changed_settings(work)),
            ..status
        }
    }

    /// Removes the edited values, which may be secrets, from the database's output.
    pub(super) fn redact(&self, text: String) -> String {
        match &self.protector {
            Some(protector) => protector.settings.redact(&text),
            None => text,
        }
    }
}
