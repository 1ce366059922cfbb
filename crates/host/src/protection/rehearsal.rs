//! Draws conclusions for the fence from a rehearsal: how long clients will wait, and whether the
//! checks will be able to log in.

use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_database::aegis;
use aegis_updates_host_database::aegis::{Aegis, USERS, VAULT_MODEL};
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::timing::{RestartTimes, VaultSize};
use aegis_updates_model::data::trial::{Files, Trial, TrialOutcome};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_node::data::procedure::{self, Prepared};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::live_files::inspector;
use super::machine_load::MachineLoad;
use super::rollback_forecast::RollbackForecast;
use super::session::Session;
use crate::helper::timing::Timing;

/// This many secrets are read to find their sizes. Each read adds an entry to the vault's audit log.
const SIZE_SAMPLE: usize = 64;
/// This many are read if that sample is misleading. The audit log holds twice as many entries.
const SIZE_SAMPLE_MAX: usize = 5_000;
/// The import of fewer secrets is too short to time, unless their file has `TIMED_BYTES_MIN`.
const TIMED_SECRETS_MIN: u64 = 16;
const TIMED_BYTES_MIN: u64 = 1 << 20;

/// The outcome of the last rehearsal, for the health samples.
#[derive(Default)]
pub struct LastRehearsal {
    result: Mutex<Option<String>>,
    /// When the restart that follows it began.
    pub(super) restart_began: Mutex<Option<Instant>>,
}

impl LastRehearsal {
    /// Returns the result if it was an update's rehearsal.
    pub(crate) fn result(&self) -> Option<String> {
        self.result.locked().clone()
    }
}

/// The expected times of this node's restart and rollback. They are part of the stored `State`,
/// because a plan can wait days for its window, and a rollback can come later still.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Forecasts {
    restart_ms: Option<u64>,
    /// The real time of the last planned restart.
    measured_ms: Option<u64>,
    /// `measured_ms`, or the forecast of a later rehearsal if that is longer.
    expected_ms: Option<u64>,
    rollback: RollbackForecast,
    /// The longest time that a trial's process has taken to save its data and exit.
    #[serde(skip_serializing_if = "Option::is_none")]
    longest_save_ms: Option<u64>,
}

impl Forecasts {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the forecast, if the rehearsal has timed a restart.
    pub(crate) const fn restart_ms(&self) -> Option<u64> {
        self.restart_ms
    }

    pub(crate) const fn expected_restart_ms(&self) -> Option<u64> {
        self.expected_ms
    }

    pub(crate) fn longest_save(&self) -> Millis {
        Millis(self.longest_save_ms.unwrap_or(0))
    }

    fn add_save(&mut self, took: Duration) {
        self.longest_save_ms = self.longest_save_ms.max(Some(took.as_millis() as u64));
    }

    fn add_forecast(&mut self, forecast_ms: u64) {
        self.restart_ms = Some(forecast_ms);
        self.expected_ms = self.restart_ms.max(self.measured_ms);
    }

    fn add_restart(&mut self, took: Duration) {
        self.measured_ms = Some(took.as_millis() as u64);
        self.expected_ms = self.measured_ms;
        self.rollback.add_restart(took);
    }

    pub(crate) fn rollback_rehearsal_ms(&self) -> Option<u64> {
        self.rollback.rehearsal_ms()
    }

    pub(crate) fn rollback_restart_ms(&self) -> Option<u64> {
        self.rollback.restart_ms()
    }
}

/// What the counts and trials of one step have shown.
#[derive(Default)]
pub(super) struct Observations {
    /// The time of the first live count.
    count: Option<Duration>,
    secrets: u64,
    /// The time of a conversion and of its trial. Both are repeated behind the fence.
    pub conversion: Duration,
    times: Option<RestartTimes>,
    refuses_login: bool,
    /// The time of the whole rehearsal.
    rehearsal: Duration,
    load: MachineLoad,
    /// The forecast of failing requests holds without the delays that other work has caused.
    pub is_timing_valid: bool,
}

impl Observations {
    pub(crate) fn add_count(&mut self, reading: &Reading, took: Duration) {
        self.count.get_or_insert(took);
        let secrets = reading
            .items(VAULT_MODEL)
            .and_then(|it| it.get(VAULT_MODEL));
        self.secrets = secrets.copied().unwrap_or(0);
    }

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
        let steps = trial.binaries.iter().zip(&outcome.steps);
        let of_target = steps.filter(|(binary, _)| **binary == task.target);
        for run in of_target.filter_map(|(_, step)| step.as_ref().ok()?.run.as_ref()) {
            self.refuses_login |= run.refuses_login;
        }
    }
}

impl Session<'_> {
    /// Runs the rehearsal, and records its result for display.
    pub(super) async fn rehearse(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        let last = &self.protector.last_rehearsal;
        let record = |result: &str| {
            let text = format!("{result} for binary {}", task.target.short());
            let text = (!task.is_rollback).then_some(text);
            *last.result.locked() = text;
        };
        record("not run");
        self.update_forecasts(|it| it.restart_ms = None).await;
        let began = Instant::now();
        let mut load = MachineLoad::default();
        let result = tokio::select! {
            result = procedure::rehearse(self, task) => result,
            never = load.watch() => match never {},
        };
        self.observations.load = load;
        let result = result.and_then(|it| {
            self.check_trial_login(task, &it.findings)?;
            Ok(it)
        });
        self.observations.rehearsal = began.elapsed();
        match &result {
            Ok(_) if self.state.records.survivors(task.target).is_some() => record("passed"),
            Err(
                Objection::RefusesLogin
                | Objection::WouldLose { .. }
                | Objection::DoesNotStart { .. }
                | Objection::WrongVersion { .. },
            ) => record("failed"),
            _ => {}
        }
        result
    }

    /// Returns what this trial should time: the target's restart, once in each rehearsal.
    pub(super) async fn timing_for(&self, task: &DataTask, trial: &Trial) -> Option<Timing> {
        if !self.is_rehearsal || self.observations.times.is_some() {
            return None;
        }
        Some(Timing {
            step: trial.binaries.iter().rposition(|it| *it == task.target)?,
            vault: self.vault_size().await,
        })
    }

    async fn vault_size(&self) -> Option<VaultSize> {
        let aegis = self.site.adapter.as_aegis().ok()?;
        let secrets = self.observations.secrets;
        if !self.site.carries_secrets || secrets == 0 {
            return None;
        }
        let file_bytes = self.vault_file_bytes().await;
        if secrets < TIMED_SECRETS_MIN && file_bytes.unwrap_or(0) < TIMED_BYTES_MIN {
            return None;
        }
        let mut vault = VaultSize {
            secrets,
            sample: sample_secret_sizes(aegis, SIZE_SAMPLE)
                .await
                .unwrap_or_default(),
            file_bytes,
        };
        if secrets > SIZE_SAMPLE as u64
            && vault.is_sample_misleading()
            && let Some(sample) = sample_secret_sizes(aegis, SIZE_SAMPLE_MAX).await
        {
            vault.sample = sample;
        }
        Some(vault)
    }

    async fn vault_file_bytes(&self) -> Option<u64> {
        let path = self.state.location()?.path;
        if let Ok(bytes) = inspector(&path).and_then(aegis::file_bytes) {
            return bytes;
        }
        // The daemon's sandbox hides the directory.
        Box::pin(self.survey()).await.ok()??.vault_bytes
    }

    /// Records how long the restart and its rollback will take, if a trial has timed the restart.
    /// Returns a finding if that is long. `findings` are those of the rehearsal.
    pub(super) async fn record_forecast(
        &mut self,
        task: &DataTask,
        deadlines: &Deadlines,
        findings: &[Finding],
    ) -> Option<Finding> {
        let times = self.observations.times?;
        let is_hurried =
            task.is_rollback && deadlines.health_interval == Deadlines::default().health_interval;
        let pauses = if is_hurried {
            0
        } else {
            deadlines.health_successes.saturating_sub(1)
        };
        let probing = deadlines.health_interval.as_duration() * pauses;
        let live_count = self.observations.count.unwrap_or_default();
        let restart = times.client_wait(live_count + self.observations.conversion, probing);
        let forecast_ms = restart.as_millis() as u64;
        let load = &self.observations.load;
        tracing::info!(forecast_ms, ?live_count, ?times, ?load, "timed the restart");
        let undisturbed = load.undisturbed(restart);
        let finding = undisturbed.and_then(|it| Finding::of_wait(it.as_millis() as u64));
        self.observations.is_timing_valid =
            matches!(finding, Some(Finding::RequestsWillFail { .. }));
        let took = self.observations.rehearsal;
        self.update_forecasts(|it| {
            it.add_forecast(forecast_ms);
            it.add_save(times.stop);
            it.rollback.add_rehearsal(took, restart, task.is_rollback);
            it.rollback.add_findings(findings, &times);
        })
        .await;
        Finding::of_wait(forecast_ms).filter(|_| self.protector.fence.makes_clients_wait())
    }

    /// Records the real time of the restart that has just been verified.
    pub(super) async fn record_restart_time(&mut self) {
        let began = self.protector.last_rehearsal.restart_began.locked().take();
        if let Some(took) = began.map(|it| it.elapsed()) {
            self.update_forecasts(|it| it.add_restart(took)).await;
        }
    }

    /// Drops a change that cannot be stored, because an estimate must not fail a step.
    async fn update_forecasts(&mut self, change: impl FnOnce(&mut Forecasts)) {
        let earlier = self.state.forecasts;
        change(&mut self.state.forecasts);
        if let Err(why) = self.state.persist().await {
            tracing::warn!(%why, "cannot store the forecast");
            self.state.forecasts = earlier;
        }
    }

    /// Fails if the target refuses the login that the import needs. `findings` are those of the rehearsal.
    fn check_trial_login(&self, task: &DataTask, findings: &[Finding]) -> Result<(), Objection> {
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
            return Err(Objection::RefusesLogin);
        }
        Ok(())
    }
}

async fn sample_secret_sizes(aegis: &Aegis, limit: usize) -> Option<Vec<u64>> {
    let names = aegis.list_secrets().await.ok()?;
    let stride = names.len().div_ceil(limit).max(1);
    let names: Vec<String> = names.into_iter().step_by(stride).collect();
    let values = aegis.read_each(&names).await.ok()?;
    Some(values.iter().flatten().map(|it| it.len() as u64).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protection::launcher::Helper;
    use crate::protection::state::State;

    #[test]
    fn only_a_real_restart_lowers_the_expected_time_below_the_last_one() {
        let mut forecasts = Forecasts::default();
        forecasts.add_restart(Duration::from_secs(31));
        forecasts.add_forecast(7_000);
        assert_eq!(forecasts.expected_restart_ms(), Some(31_000));
        forecasts.add_forecast(50_000);
        assert_eq!(forecasts.expected_restart_ms(), Some(50_000));
        forecasts.add_restart(Duration::from_secs(2));
        assert_eq!(forecasts.expected_restart_ms(), Some(2_000));
    }

    #[tokio::test]
    async fn forecasts_outlast_the_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let helper = Helper {
            directory: directory.path().to_owned(),
            command: Vec::new(),
            transient_unit: None,
        };
        let mut state = State::default();
        state.forecasts.restart_ms = Some(9_000);
        state
            .forecasts
            .rollback
            .add_restart(Duration::from_secs(12));
        state.save(&helper).await.unwrap();
        let loaded = State::load(&helper).await.unwrap().forecasts;
        assert_eq!(loaded.restart_ms(), Some(9_000));
        assert_eq!(loaded.rollback_restart_ms(), Some(12_000));
    }
}
