//! Forecasts how long a rollback of this node would take. The operator sees the estimate before
//! confirming the rollback.
//!
//! A rollback repeats the two phases of the update: the *rehearsal*, which tries the restart on a
//! copy of the data, and the restart itself. The forecast is therefore the update's own time for
//! each phase, plus a *surplus* if the old binary starts more slowly or needs its data converted.

use std::time::Duration;

use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::timing::RestartTimes;
use serde::{Deserialize, Serialize};

/// The measured times from which the duration of a rollback is estimated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RollbackForecast {
    /// How long the last rehearsal took.
    rehearsal: Option<Duration>,
    /// How long the last restart took. Between a rehearsal and its restart, this is the time that the
    /// rehearsal has predicted.
    restart: Option<Duration>,
    /// How much longer each phase takes in a rollback.
    surplus: Duration,
}

impl RollbackForecast {
    /// Returns the estimated time of a rollback's rehearsal, or `None` before the first rehearsal.
    pub(super) fn rehearsal_ms(&self) -> Option<u64> {
        Some((self.rehearsal? + self.surplus).as_millis() as u64)
    }

    /// Returns the estimated time of a rollback's restart, or `None` if no restart has been timed.
    pub(super) fn restart_ms(&self) -> Option<u64> {
        Some((self.restart? + self.surplus).as_millis() as u64)
    }

    /// Records that a rehearsal `took` this long, and predicts that the real restart will take `restart`.
    /// If the rehearsal was for a rollback, both times are already a rollback's times, so the surplus is
    /// set to zero.
    pub(super) fn add_rehearsal(&mut self, took: Duration, restart: Duration, is_rollback: bool) {
        self.rehearsal = Some(took);
        self.restart = Some(restart);
        if is_rollback {
            self.surplus = Duration::ZERO;
        }
    }

    /// Computes the surplus from the results of a rehearsal (`findings`).
    ///
    /// The rehearsal of an update also times a restart back into the old binary, and reports that time as
    /// `Finding::RollbackRestart`. The surplus is derived from that time and from `times`, the
    /// rehearsal's measurements of the restart into the new binary. Without such a finding, the surplus
    /// stays as it is.
    pub(super) fn add_findings(&mut self, findings: &[Finding], times: &RestartTimes) {
        let is_conversion = |it: &Finding| matches!(it, Finding::RollbackConverts { .. });
        let converts = findings.iter().any(is_conversion);
        for finding in findings {
            if let Finding::RollbackRestart { took_ms } = finding {
                self.surplus = times.rollback_surplus(Duration::from_millis(*took_ms), converts);
            }
        }
    }

    /// Replaces the predicted time of the restart with the measured time, which also includes the time
    /// spent in the process manager.
    pub(super) const fn add_restart(&mut self, took: Duration) {
        self.restart = Some(took);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forecast_follows_the_real_restart_and_keeps_the_surplus() {
        let seconds = Duration::from_secs;
        let figures = |it: &RollbackForecast| it.rehearsal_ms().zip(it.restart_ms());
        let times = RestartTimes::default();
        let mut forecast = RollbackForecast::default();
        assert_eq!(figures(&forecast), None);

        forecast.add_rehearsal(seconds(20), seconds(2), false);
        forecast.add_findings(&[Finding::RollbackRestart { took_ms: 3_000 }], &times);
        assert_eq!(figures(&forecast), Some((23_000, 5_000)));

        forecast.add_restart(seconds(12));
        assert_eq!(figures(&forecast), Some((23_000, 15_000)));

        // A `restart` does not try the old binary.
        forecast.add_rehearsal(seconds(10), seconds(2), false);
        forecast.add_findings(&[], &times);
        assert_eq!(figures(&forecast), Some((13_000, 5_000)));

        forecast.add_rehearsal(seconds(30), seconds(6), true);
        assert_eq!(figures(&forecast), Some((30_000, 6_000)));
    }
}
