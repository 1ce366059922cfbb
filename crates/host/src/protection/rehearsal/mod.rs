//! Runs a rehearsal, and collects what the host can observe during it.
//!
//! The `node` crate's `procedure::rehearse` counts the live database, runs the trials and judges the data.
//! This module adds whether the target accepts the daemon's login, and the measurements from which `forecast`
//! estimates how long the restart will take.

mod forecast;
mod machine_load;
mod rollback_forecast;
mod vault_size;

use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_database::aegis::{USERS, VAULT_MODEL};
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::timing::RestartTimes;
use aegis_updates_model::data::trial::{Files, Trial, TrialOutcome};
use aegis_updates_node::data::procedure::{self, Prepared};
use tokio::time::Instant;

pub(crate) use self::forecast::Forecasts;
use self::machine_load::MachineLoad;
use super::session::Session;
use crate::helper::timing::Timing;

/// What the daemon keeps in memory about the last rehearsal.
#[derive(Default)]
pub struct LastRehearsal {
    result: Mutex<Option<String>>,
    /// When the restart that follows the rehearsal began, so that its real time can be measured.
    restart_began: Mutex<Option<Instant>>,
}

impl LastRehearsal {
    /// Returns a text such as "passed for binary …" for the health samples. Returns `None` if there was
    /// no rehearsal, or if the last one rehearsed a rollback.
    pub(crate) fn result(&self) -> Option<String> {
        self.result.locked().clone()
    }

    /// Starts the clock that `Session::record_restart_time` reads.
    pub(super) fn begin_restart(&self) {
        *self.restart_began.locked() = Some(Instant::now());
    }

    fn set_result(&self, task: &DataTask, verdict: &str) {
        let text = format!("{verdict} for binary {}", task.target.short());
        *self.result.locked() = (!task.is_rollback).then_some(text);
    }
}

/// What the counts and trials of one `Session` have shown. The forecast is computed from this.
#[derive(Default)]
pub(super) struct Observations {
    /// How long the first count of the live database took.
    live_count_time: Option<Duration>,
    /// The number of secrets in the live vault, at the last count.
    secrets: u64,
    /// The time spent on converting the data for a target that cannot read the current files, and on the
    /// trials of the converted data. The real restart repeats both while clients wait.
    pub conversion: Duration,
    /// How long each part of the target's restart, such as the stop and the start, took in a trial.
    times: Option<RestartTimes>,
    /// The target has refused the daemon's login in a trial.
    refuses_login: bool,
    rehearsal_time: Duration,
    /// How busy the machine was during the rehearsal. Other work makes the measured times too long.
    load: MachineLoad,
    /// The forecast shows that the restart will take longer than clients can wait, even after the delay
    /// from `load` is deducted. The forecast of a long restart may pause the plan only if this is true.
    pub will_fail_requests: bool,
}

impl Observations {
    /// Records a count of the live database.
    pub(crate) fn add_count(&mut self, reading: &Reading, took: Duration) {
        self.live_count_time.get_or_insert(took);
        // `count` takes a model and a table. The vault has no tables, so its one count is stored under the
        // model's name.
        self.secrets = reading.count(VAULT_MODEL, VAULT_MODEL).unwrap_or(0);
    }

    /// Records the times of a trial, and whether the target has refused the login in it.
    pub(crate) fn add_trial(
        &mut self,
        task: &DataTask,
        trial: &Trial,
        outcome: &TrialOutcome,
        took: Duration,
    ) {
        if matches!(&trial.files, Files::Copy(id) if id.is_converted()) {
            self.conversion += took;
        }
        self.times = self.times.or(outcome.times);
        for (binary, step) in trial.binaries.iter().zip(&outcome.steps) {
            if *binary == task.target
                && let Ok(Reading { run: Some(run), .. }) = step
            {
                self.refuses_login |= run.refuses_login;
            }
        }
    }
}

impl Session<'_> {
    /// Runs the rehearsal while measuring the machine's load, and records its result for display.
    pub(super) async fn rehearse(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        let last = &self.protector.last_rehearsal;
        // The result and the forecast of an earlier rehearsal do not apply to this one.
        last.set_result(task, "not run");
        self.update_forecasts(Forecasts::forget_rehearsal).await;

        let began = Instant::now();
        let mut load = MachineLoad::default();
        let rehearsed = tokio::select! {
            rehearsed = procedure::rehearse(self, task) => rehearsed,
            never = load.watch() => match never {},
        };
        self.observations.load = load;
        let result = rehearsed.and_then(|prepared| {
            self.check_trial_login(task, &prepared.findings)?;
            Ok(prepared)
        });
        self.observations.rehearsal_time = began.elapsed();

        // A skipped rehearsal also returns `Ok`, and must not be shown as "passed". `survivors`, the models
        // that the target kept in a trial, is `None` in that case.
        let has_target_run = self.state.records.survivors(task.target).is_some();
        match &result {
            Ok(_) if has_target_run => last.set_result(task, "passed"),
            Err(
                Objection::RefusesLogin
                | Objection::WouldLose { .. }
                | Objection::DoesNotStart { .. }
                | Objection::WrongVersion { .. },
            ) => last.set_result(task, "failed"),
            // The rehearsal was skipped or could not finish, so the result stays "not run".
            _ => {}
        }
        result
    }

    /// Returns the `Timing` that asks `trial` to measure the target's restart, including the import of the
    /// secrets. Returns `None` outside a rehearsal, if an earlier trial has already measured that restart,
    /// or if `trial` does not run the target.
    pub(super) async fn timing_for(&self, task: &DataTask, trial: &Trial) -> Option<Timing> {
        if !self.is_rehearsal || self.observations.times.is_some() {
            return None;
        }
        // Copying and loading the audit log would prolong an outage.
        let is_serving = self.state.running().is_some()
            && !task.policy.recovery
            && !self.protector.fence.shuts_clients_out();
        Some(Timing {
            step: trial.binaries.iter().rposition(|it| *it == task.target)?,
            vault: self.vault_size().await,
            loads_audit_log: is_serving,
        })
    }

    /// Refuses an update if the target has refused the daemon's login in a trial, and the update needs that
    /// login to import the secrets, which Aegis forgets at a restart.
    fn check_trial_login(&self, task: &DataTask, findings: &[Finding]) -> Result<(), Objection> {
        if task.is_rollback || !self.observations.refuses_login {
            return Ok(());
        }
        // Aegis requires a login only if it has users.
        let last_reading = self.state.records.last_reading();
        let has_users = last_reading.is_some_and(|it| it.has_records(USERS.name));
        if has_users && self.needs_import(task, findings) {
            return Err(Objection::RefusesLogin);
        }
        Ok(())
    }

    /// Whether the restart would lose secrets without an import, and the operator has not accepted that.
    /// `findings` are the rehearsal's.
    fn needs_import(&self, task: &DataTask, findings: &[Finding]) -> bool {
        let export = findings.iter().find_map(|finding| match finding {
            Finding::WillCarry(export) => Some(export),
            _ => None,
        });
        let has_secrets = export.is_some_and(|it| it.secrets > 0);
        let kept_models = self.state.records.survivors(task.target);
        let target_keeps_vault = kept_models.is_some_and(|it| it.contains(VAULT_MODEL));
        has_secrets && !target_keeps_vault && !task.policy.accepts(VAULT_MODEL)
    }
}
