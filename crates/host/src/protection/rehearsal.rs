//! Draws conclusions for the fence from a rehearsal: how long clients will wait, and whether the
//! checks will be able to log in.

use std::time::Duration;

use aegis_updates_core::data::fence::SHORT_WAIT;
use aegis_updates_core::data::reasons::{Finding, Hold};
use aegis_updates_core::data::trial::{Trial, TrialOutcome};
use aegis_updates_core::host_machine::DataTask;

use super::session::Session;
use crate::adapter::aegis::count::models::USERS;
use crate::adapter::aegis::vault::VAULT_MODEL;

/// Roughly the time to export one secret and to import it, which rewrites the vault.
const SECRET_MS: u64 = 5;

/// What the counts and trials of one step have shown.
#[derive(Default)]
pub(super) struct Observations {
    /// The time of the first live count.
    pub count: Option<Duration>,
    restart_ms: u64,
    refuses_login: bool,
}

impl Observations {
    pub fn add_trial(&mut self, task: &DataTask, trial: &Trial, outcome: &TrialOutcome) {
        let steps = trial.binaries.iter().zip(&outcome.steps);
        let of_target = steps.filter(|(binary, _)| **binary == task.target);
        for run in of_target.filter_map(|(_, step)| step.as_ref().ok()?.run.as_ref()) {
            self.restart_ms = self.restart_ms.max(run.restart_ms);
            self.refuses_login |= run.refuses_login;
        }
    }
}

impl Session<'_> {
    /// Returns a finding if clients will wait for long. `findings` are those of the rehearsal.
    pub(super) fn judge_rehearsal(
        &self,
        task: &DataTask,
        findings: &[Finding],
    ) -> Result<Option<Finding>, Hold> {
        let (seen, records) = (&self.observations, &self.state.records);
        let secrets = findings.iter().find_map(|finding| match finding {
            Finding::WillCarry(export) => Some(export.secrets),
            _ => None,
        });
        let secrets = secrets.unwrap_or(0);
        let keeps_vault = records
            .survivors(task.target)
            .is_some_and(|it| it.contains(VAULT_MODEL));
        let needs_import = secrets > 0 && !keeps_vault && !task.policy.accepts(VAULT_MODEL);
        let has_users = records
            .last_reading()
            .iter()
            .any(|it| it.has_records(USERS.name));
        if seen.refuses_login && has_users && needs_import && !task.is_rollback {
            return Err(Hold::RefusesLogin);
        }
        // The data is counted before the stop and after the start.
        let counts_ms = 2 * seen.count.unwrap_or_default().as_millis() as u64;
        let took_ms = seen.restart_ms + counts_ms + secrets * SECRET_MS;
        let do_clients_wait =
            self.protector.clients_wait && self.protector.adapter.can_refuse_clients();
        Ok((do_clients_wait && took_ms > SHORT_WAIT.0).then_some(Finding::LongWait { took_ms }))
    }
}
