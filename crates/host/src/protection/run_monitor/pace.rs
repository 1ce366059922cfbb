//! Spaces out the repeats of one step, so that a step which stays due does not load the host.

use std::time::Duration;

use tokio::time::Instant;

/// When a step may run again.
#[derive(Debug, Default)]
pub(super) struct Pace {
    not_before: Option<Instant>,
    /// The last pause of `back_off`.
    backoff: Duration,
}

impl Pace {
    pub(super) fn is_due(&self) -> bool {
        self.not_before.is_none_or(|at| at <= Instant::now())
    }

    /// Returns when the step is due, if that is in the future.
    pub(super) fn next(&self) -> Option<Instant> {
        self.not_before.filter(|_| !self.is_due())
    }

    /// Pauses the step, and ends any backoff.
    pub(super) fn pause(&mut self, pause: Duration) {
        self.not_before = Some(Instant::now() + pause);
        self.backoff = Duration::ZERO;
    }

    /// Pauses the step for twice as long as the last time, within these limits. Returns the pause.
    pub(super) fn back_off(&mut self, min: Duration, max: Duration) -> Duration {
        self.backoff = (self.backoff * 2).clamp(min, max);
        self.not_before = Some(Instant::now() + self.backoff);
        self.backoff
    }

    /// Lengthens the current pause to at least this.
    pub(super) fn extend_to(&mut self, pause: Duration) {
        self.not_before = self.not_before.max(Some(Instant::now() + pause));
    }
}
