//! Forecasts how long this node's restart and its rollback will take.
//!
//! The figures come from the last real restart and from the rehearsal, which times a restart in a trial. The
//! host reports them to the cluster, which estimates a plan's duration from them. The host also warns the
//! operator if clients would wait too long for the restart.

use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::plans::deadlines::Deadlines;
use serde::{Deserialize, Serialize};

use super::machine_load::MachineLoad;
use super::rollback_forecast::RollbackForecast;
use crate::protection::session::Session;

/// The expected times of this node's restart and rollback. They are stored on disk, as part of `State`,
/// because the daemon may restart before they are needed: a plan can wait days for its maintenance
/// window, and a rollback can come later still.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Forecasts {
    /// The restart time that the last rehearsal has forecast. `None` if that rehearsal timed no
    /// restart.
    restart_ms: Option<u64>,
    /// The real time of the last planned restart.
    measured_ms: Option<u64>,
    /// The best estimate of the next restart: `measured_ms`, or the forecast of a later rehearsal if
    /// that is longer. A shorter forecast is ignored, because a rehearsal omits the time that the
    /// process manager takes.
    expected_ms: Option<u64>,
    rollback: RollbackForecast,
    /// The longest time that a database process in a trial has taken to save its data and exit. The host
    /// uses it to decide how long to wait before it kills a database that hangs in a stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    longest_save_ms: Option<u64>,
}

impl Forecasts {
    pub(in crate::protection) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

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

    /// Discards the last rehearsal's forecast, because a new rehearsal is starting.
    pub(super) const fn forget_rehearsal(&mut self) {
        self.restart_ms = None;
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

    /// Returns how long the rehearsal that precedes a rollback is expected to take.
    pub(crate) fn rollback_rehearsal_ms(&self) -> Option<u64> {
        self.rollback.rehearsal_ms()
    }

    /// Returns how long the restart of a rollback is expected to take.
    pub(crate) fn rollback_restart_ms(&self) -> Option<u64> {
        self.rollback.restart_ms()
    }
}

impl Session<'_> {
    /// Stores the forecasts from the rehearsal that has just run. `findings` are its notes, which include the
    /// old binary's restart time. Does nothing unless a trial has timed the restart.
    ///
    /// Returns a warning for the operator if clients will have to wait long for the restart. Also sets
    /// `observations.will_fail_requests`, which decides whether that warning pauses the plan.
    pub(in crate::protection) async fn record_forecast(
        &mut self,
        task: &DataTask,
        deadlines: &Deadlines,
        findings: &[Finding],
    ) -> Option<Finding> {
        let times = self.observations.times?;
        // Clients start to wait before the database stops. In that time the host counts the live records
        // and, in a rollback, converts any data into a format that the older binary can read.
        let live_count = self.observations.live_count_time.unwrap_or_default();
        let before_stop = live_count + self.observations.conversion;
        let restart = times.client_wait(before_stop, probing_time(task, deadlines));
        let forecast_ms = restart.as_millis() as u64;
        let load = &self.observations.load;
        tracing::info!(forecast_ms, ?live_count, ?times, ?load, "timed the restart");

        self.observations.will_fail_requests = will_fail_requests(restart, load);

        let rehearsal = self.observations.rehearsal_time;
        self.update_forecasts(|it| {
            it.add_forecast(forecast_ms);
            it.add_save(times.stop);
            it.rollback
                .add_rehearsal(rehearsal, restart, task.is_rollback);
            it.rollback.add_findings(findings, &times);
        })
        .await;
        if !self.protector.fence.makes_clients_wait() {
            return None;
        }
        Finding::of_wait(forecast_ms)
    }

    /// Records the real time of the restart that has just been verified.
    pub(in crate::protection) async fn record_restart_time(&mut self) {
        let began = self.protector.last_rehearsal.restart_began.locked().take();
        if let Some(took) = began.map(|it| it.elapsed()) {
            self.update_forecasts(|it| it.add_restart(took)).await;
        }
    }

    /// Changes the stored forecasts. A change that cannot be stored is dropped, because an estimate
    /// must not make the update fail.
    pub(super) async fn update_forecasts(&mut self, change: impl FnOnce(&mut Forecasts)) {
        let earlier = self.state.forecasts;
        change(&mut self.state.forecasts);
        if let Err(why) = self.state.persist().await {
            tracing::warn!(%why, "cannot store the forecast");
            self.state.forecasts = earlier;
        }
    }
}

/// Whether waiting requests will fail during a restart of this length, even without the delay that other load
/// on the machine has added to the forecast. Such load must not pause a plan, so the result is false if it
/// was too high to correct for, or was not measured.
fn will_fail_requests(restart: Duration, load: &MachineLoad) -> bool {
    let Some(without_delay) = load.undisturbed(restart) else {
        return false;
    };
    let warning = Finding::of_wait(without_delay.as_millis() as u64);
    matches!(warning, Some(Finding::RequestsWillFail { .. }))
}

/// Returns the time from the first to the last of the health probes that the restarted database must
/// pass. The result is zero for a rollback, which sends its probes in quick succession, unless the
/// operator has set a probe interval.
fn probing_time(task: &DataTask, deadlines: &Deadlines) -> Duration {
    let has_default_interval = deadlines.health_interval == Deadlines::default().health_interval;
    if task.is_rollback && has_default_interval {
        return Duration::ZERO;
    }
    deadlines.health_interval.as_duration() * deadlines.health_successes.saturating_sub(1)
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
