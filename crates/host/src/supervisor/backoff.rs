//! Exponential backoff for restarting a crashed database, and crash loop detection. The caller
//! supplies the current time.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The delay after the first failure. It is short enough that a single crash is barely noticed.
const INITIAL_DELAY: Duration = Duration::from_millis(500);
/// The longest delay. It is long enough that a broken database does not fill its logs.
const MAX_DELAY: Duration = Duration::from_secs(30);
/// A process that ran for this long resets the backoff.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);
const CRASH_LOOP_FAILURES: usize = 5;
const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(crate) struct Backoff {
    /// The number of failures since the last reset, which determines the delay.
    failures: u32,
    /// The times of the latest `CRASH_LOOP_FAILURES` failures, oldest first. A reset keeps them.
    failure_times: VecDeque<Instant>,
}

impl Backoff {
    /// Records a crash or a failed start, and returns the delay before the next start.
    pub(crate) fn record_failure(&mut self, now: Instant, uptime: Duration) -> Duration {
        if uptime >= HEALTHY_AFTER {
            self.failures = 0;
        }
        // Double the delay with each failure. The exponent is capped so that the shift cannot
        // overflow.
        let delay = INITIAL_DELAY
            .saturating_mul(1 << self.failures.min(16))
            .min(MAX_DELAY);
        self.failures += 1;
        self.failure_times.push_back(now);
        if self.failure_times.len() > CRASH_LOOP_FAILURES {
            self.failure_times.pop_front();
        }
        delay
    }

    /// Resets the delay, so that earlier crashes do not slow down an explicitly requested start.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Whether there were five failures in the last five minutes.
    pub(crate) fn is_crash_loop(&self, now: Instant) -> bool {
        let oldest = self.failure_times.front();
        self.failure_times.len() >= CRASH_LOOP_FAILURES
            && oldest.is_some_and(|failed_at| now - *failed_at <= CRASH_LOOP_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_and_resets_after_a_long_run() {
        let mut backoff = Backoff::default();
        let now = Instant::now();
        let mut delays = Vec::new();
        for _ in 0..8 {
            delays.push(
                backoff
                    .record_failure(now, Duration::from_secs(1))
                    .as_millis(),
            );
        }
        assert_eq!(delays, [500, 1000, 2000, 4000, 8000, 16000, 30000, 30000]);
        assert_eq!(
            backoff.record_failure(now, Duration::from_secs(60)),
            INITIAL_DELAY
        );
        assert_eq!(
            backoff.record_failure(now, Duration::ZERO),
            2 * INITIAL_DELAY
        );
        backoff.reset();
        assert_eq!(backoff.record_failure(now, Duration::ZERO), INITIAL_DELAY);
    }

    #[test]
    fn five_failures_in_five_minutes_are_a_crash_loop() {
        let mut backoff = Backoff::default();
        let start = Instant::now();
        for minute in 0..4 {
            backoff.record_failure(start + Duration::from_secs(60 * minute), Duration::ZERO);
        }
        let fifth = start + Duration::from_secs(240);
        assert!(!backoff.is_crash_loop(fifth));
        backoff.record_failure(fifth, Duration::ZERO);
        assert!(backoff.is_crash_loop(fifth));
        assert!(!backoff.is_crash_loop(start + Duration::from_secs(301)));
    }
}
