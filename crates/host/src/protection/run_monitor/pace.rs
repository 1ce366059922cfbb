//! Limits how often one step of the run monitor repeats. The run monitor is the loop that checks the
//! database between planned restarts. Without a pause, a step that keeps failing would run constantly and
//! load the host.

use std::time::Duration;

use tokio::time::Instant;

/// Tracks when one step may run again. A step without a pause is due at once.
#[derive(Debug, Default)]
pub(super) struct Pace {
    not_before: Option<Instant>,
    /// The length of the last pause that `back_off` chose, or zero if no backoff is in progress.
    backoff: Duration,
}

impl Pace {
    pub(super) fn is_due(&self) -> bool {
        self.not_before.is_none_or(|at| at <= Instant::now())
    }

    /// Returns when the step is due, if that is in the future.
    pub(super) fn next(&self) -> Option<Instant> {
        if self.is_due() { None } else { self.not_before }
    }

    /// Delays the step by `pause` from now, and resets the backoff.
    pub(super) fn pause(&mut self, pause: Duration) {
        self.not_before = Some(Instant::now() + pause);
        self.backoff = Duration::ZERO;
    }

    /// Delays the step by twice the previous backoff, but at least `min` and at most `max`. Returns that
    /// delay.
    pub(super) fn back_off(&mut self, min: Duration, max: Duration) -> Duration {
        self.backoff = (self.backoff * 2).clamp(min, max);
        self.not_before = Some(Instant::now() + self.backoff);
        self.backoff
    }

    /// Delays the step until at least `pause` from now. A longer existing delay stays.
    pub(super) fn extend_to(&mut self, pause: Duration) {
        self.not_before = self.not_before.max(Some(Instant::now() + pause));
    }
}
