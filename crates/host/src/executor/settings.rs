//! Lets a restart apply an operator's edit of the database's settings (its arguments and
//! environment), and lets a rollback undo it.
//!
//! The module `protection::settings` detects the edit, and tracks whether it has been applied. The
//! methods here call that module at each stop, start and health probe. They pass it the `Work`, which
//! is the host's current update or rollback. They do nothing if the data checks are disabled, in which
//! case `protector` is `None`.

use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::edit_phase::Moment;
use aegis_updates_node::host_machine::{Failure, HealthProbe, ManagerStatus, Phase, Work};

use super::Executor;
use super::failures::process_failure;

impl Executor {
    /// Chooses whether the installed binary's next start gets the edited settings or the previous
    /// ones. Runs before each stop and each start.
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

    /// Records that the restarted database is healthy, which confirms the settings that it was started
    /// with. Called every second.
    ///
    /// A probe counts only if it was taken in the work's current phase, and that phase is not
    /// `Restarting`. An earlier probe could describe the old process.
    pub(super) async fn settle_settings(&self) {
        let is_serving = {
            let latest = self.latest.borrow();
            let is_restarted = |(work, probe): (&Work, &HealthProbe)| {
                work.phase != Phase::At(Step::Restarting)
                    && probe.at_ms > work.since_ms
                    && probe.database.healthy
            };
            latest
                .work()
                .zip(latest.probe.as_ref())
                .is_some_and(is_restarted)
        };
        if let Some(protector) = self.protector.as_ref().filter(|_| is_serving) {
            protector.settings.settle().await;
        }
    }

    /// Adds a description of the edit to a probe's `status`. If the update then fails, the edit is
    /// named as a possible cause, and the release is not quarantined (blocked from further plans).
    ///
    /// The description is present while the work is in progress. After the work has ended, the
    /// description remains only if the work failed after the binary was swapped, and only until the
    /// node is back in rotation.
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
        self.protector
            .as_ref()
            .map(|it| it.settings.redact(&text))
            .unwrap_or(text)
    }
}
