//! Measures whether other work on the machine has slowed a rehearsal down.
//!
//! A *rehearsal* forecasts the duration of a restart from *trials*, which run the database's binaries on
//! a copy of the data. A forecast of a very slow restart pauses the plan. But trials run at low priority,
//! and all nodes of one machine rehearse at once, although they restart in turn. A busy processor or
//! another node's trial can therefore multiply the measured time, and such a forecast must not pause the
//! plan.

use std::fs;
use std::time::Duration;

use aegis_updates_host_os::{proc, run_blocking};
use tokio::time::{Instant, sleep};

use crate::helper::owner_prefix;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// The unit of the times in `/proc/stat`.
const TICK_MS: u64 = 10;
/// The machine counts as busy in a sampling interval if the idle time of all processors, added up, is
/// less than a fifth of that interval.
const SPARE_CPU_DIVISOR: u32 = 5;
/// A rehearsal counts as undisturbed if it competed for at most a tenth of its time.
const CONTENDED_DIVISOR: u32 = 10;

/// How long a rehearsal was sampled, and for how much of that time it competed with other work.
#[derive(Debug, Default)]
pub(super) struct MachineLoad {
    sampled: Duration,
    contended: Duration,
}

impl MachineLoad {
    /// Samples the machine until the future is dropped.
    pub(super) async fn watch(&mut self) -> ! {
        let mut began = Instant::now();
        let mut earlier_idle_ms = run_blocking(read_idle_ms).await;
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let (idle_ms, has_other_trial) =
                run_blocking(|| (read_idle_ms(), has_other_trial())).await;
            let idle = match (earlier_idle_ms, idle_ms) {
                (Some(then), Some(now)) => Some(Duration::from_millis(now.saturating_sub(then))),
                _ => None,
            };
            self.add(began.elapsed(), idle, has_other_trial);
            began = Instant::now();
            earlier_idle_ms = idle_ms;
        }
    }

    /// Adds one sample. `idle` is the processors' idle time in the interval. If that is unknown,
    /// the machine counts as busy.
    fn add(&mut self, interval: Duration, idle: Option<Duration>, has_other_trial: bool) {
        self.sampled += interval;
        if has_other_trial || idle.is_none_or(|idle| idle < interval / SPARE_CPU_DIVISOR) {
            self.contended += interval;
        }
    }

    /// Corrects `measured`, the restart time that the rehearsal has forecast, by subtracting the time in
    /// which the rehearsal competed with other work.
    ///
    /// Returns `None` if there are no samples, or if the rehearsal competed for more than a tenth of its
    /// time. The forecast extrapolates from short measurements, and so multiplies any delay in them.
    /// Subtracting a large delay only once would leave the forecast too high.
    pub(super) fn undisturbed(&self, measured: Duration) -> Option<Duration> {
        if self.sampled.is_zero() || self.contended > self.sampled / CONTENDED_DIVISOR {
            return None;
        }
        Some(measured.saturating_sub(self.contended))
    }
}

/// Returns how long all processors together have been idle since the boot.
fn read_idle_ms() -> Option<u64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    // The file starts with `cpu USER NICE SYSTEM IDLE`.
    let ticks: u64 = stat.split_whitespace().nth(4)?.parse().ok()?;
    Some(ticks * TICK_MS)
}

/// Whether another daemon on this machine is running a trial.
fn has_other_trial() -> bool {
    let own_prefix = owner_prefix();
    let processes = proc::processes().unwrap_or_default().into_iter();
    let mut commands = processes.filter_map(proc::command_line);
    commands.any(|words| is_other_trial(&words, &own_prefix))
}

/// Whether this is the command line of another daemon's trial. A trial runs as `data-helper
/// JOB_FILE --isolated`, and the names of this daemon's job files start with `own_prefix`.
fn is_other_trial(words: &[String], own_prefix: &str) -> bool {
    let has = |wanted: &str| words.iter().any(|word| word == wanted);
    has("data-helper") && has("--isolated") && !words.iter().any(|it| it.contains(own_prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    /// Returns what remains of a forecast of 20 s, after `quiet` seconds and then two as described.
    fn undisturbed(quiet: u64, idle: Option<Duration>, has_other_trial: bool) -> Option<Duration> {
        let mut load = MachineLoad::default();
        load.add(seconds(quiet), Some(seconds(quiet)), false);
        load.add(seconds(2), idle, has_other_trial);
        load.undisturbed(seconds(20))
    }

    #[test]
    fn forecast_counts_only_if_the_machine_was_rarely_busy() {
        assert_eq!(undisturbed(10, Some(seconds(1)), false), Some(seconds(20)));
        let disturbances = [
            (Some(Duration::ZERO), false),
            (Some(seconds(30)), true),
            (None, false),
        ];
        for (idle, has_other_trial) in disturbances {
            assert_eq!(undisturbed(10, idle, has_other_trial), None);
            assert_eq!(undisturbed(60, idle, has_other_trial), Some(seconds(18)));
        }
        assert_eq!(MachineLoad::default().undisturbed(seconds(20)), None);
    }

    #[test]
    fn only_the_trial_of_another_daemon_competes() {
        let competes = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            is_other_trial(&words, "job-7-90-")
        };
        assert!(competes("au data-helper /b/job-8-91-0 --isolated"));
        assert!(!competes("au data-helper /a/job-7-90-3 --isolated"));
        assert!(!competes("au data-helper /b/job-8-91-0"));
    }

    #[test]
    fn idle_time_is_readable() {
        assert!(read_idle_ms().is_some());
    }
}
