//! Estimates how long a Raft leader's request was delayed, without synchronized clocks.
//!
//! The store records when each entry was appended, and a new leader uses those times to measure how
//! long the cluster was down. A member that was frozen reads the requests queued in its sockets
//! when it resumes, so it would record old entries as new and underestimate the outage. The store
//! therefore subtracts this delay from the append time.
//!
//! The delay is the difference between the two hosts' boot clocks (time since boot), minus the
//! baseline, which is the smallest difference seen recently.

use crate::store::ClockReading;
use crate::types::VoteRecord;

/// The baseline comes from the last one or two windows of this length. Windows are short because
/// the clocks drift apart. They advance only when a request arrives, so the first request after a
/// gap is compared with those before the gap.
const WINDOW_MS: u64 = 30_000;

/// Tracks one sender at a time, because entries come from a single leader.
#[derive(Debug, Default)]
pub(super) struct DelayEstimator(Option<Sender>);

#[derive(Debug)]
struct Sender {
    member: u64,
    /// The sender's latest term.
    term: u64,
    /// The boot IDs of the sender and of this host.
    boot_ids: [String; 2],
    /// The smallest arrival time minus send time, in the previous window and in the current one. It
    /// is the clock offset plus the minimum transit time.
    previous_min_ms: i128,
    current_min_ms: i128,
    /// The start of the current window, on this host's boot clock.
    window_start_ms: u64,
}

impl DelayEstimator {
    /// Records a request and returns its delay in milliseconds relative to the baseline. Returns 0
    /// for the first request from a sender, or after a reboot. Returns `None` for a request from a
    /// deposed leader, which says nothing about the current leader's entries.
    pub(super) fn estimate(
        &mut self,
        leader: VoteRecord,
        sent: &SendTime,
        arrived: &ClockReading,
    ) -> Option<u64> {
        let (member, term) = (leader.node, leader.term);
        if self.0.as_ref().is_some_and(|sender| term < sender.term) {
            return None;
        }
        let offset_ms = i128::from(arrived.boottime_ms) - i128::from(sent.boottime_ms);
        let boot_ids = [sent.boot_id.clone(), arrived.boot_id.clone()];
        let previous = self.0.take();
        let previous =
            previous.filter(|previous| previous.member == member && previous.boot_ids == boot_ids);
        let mut sender = previous.unwrap_or(Sender {
            member,
            term,
            boot_ids,
            previous_min_ms: offset_ms,
            current_min_ms: offset_ms,
            window_start_ms: arrived.boottime_ms,
        });
        sender.term = term;
        let baseline = sender.previous_min_ms.min(sender.current_min_ms);
        let delay_ms = u64::try_from(offset_ms - baseline).unwrap_or(0);
        sender.record(offset_ms, arrived.boottime_ms);
        self.0 = Some(sender);
        Some(delay_ms)
    }
}

impl Sender {
    fn record(&mut self, offset_ms: i128, now_ms: u64) {
        if now_ms.saturating_sub(self.window_start_ms) > WINDOW_MS {
            self.previous_min_ms = self.current_min_ms;
            self.current_min_ms = offset_ms;
            self.window_start_ms = now_ms;
        } else {
            self.current_min_ms = self.current_min_ms.min(offset_ms);
        }
    }
}

/// The time at which a request was sent, on the sender's boot clock.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) struct SendTime {
    boot_id: String,
    boottime_ms: u64,
}

impl From<ClockReading> for SendTime {
    fn from(now: ClockReading) -> Self {
        Self {
            boot_id: now.boot_id,
            boottime_ms: now.boottime_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock_reading(boot_id: &str, boottime_ms: u64) -> ClockReading {
        ClockReading {
            boot_id: boot_id.to_owned(),
            boottime_ms,
            wall_ms: 0,
        }
    }

    fn leader(node: u64, term: u64) -> VoteRecord {
        VoteRecord {
            term,
            node,
            committed: true,
        }
    }

    /// The sender's clock is 5 s ahead of this host's.
    fn estimate_delay(estimator: &mut DelayEstimator, sent_ms: u64, transit_ms: u64) -> u64 {
        let sent = SendTime::from(clock_reading("theirs", sent_ms + 5_000));
        let arrived = clock_reading("ours", sent_ms + transit_ms);
        estimator.estimate(leader(1, 2), &sent, &arrived).unwrap()
    }

    #[test]
    fn requests_queued_during_a_freeze_are_late() {
        let mut estimator = DelayEstimator::default();
        assert_eq!(estimate_delay(&mut estimator, 10_000, 2), 0);
        assert_eq!(estimate_delay(&mut estimator, 10_100, 1), 0);
        assert_eq!(estimate_delay(&mut estimator, 10_200, 9), 8);
        assert_eq!(estimate_delay(&mut estimator, 10_300, 8_001), 8_000);
        assert_eq!(estimate_delay(&mut estimator, 10_400, 7_901), 7_900);
        assert_eq!(estimate_delay(&mut estimator, 18_400, 1), 0);
    }

    #[test]
    fn baseline_survives_a_gap_longer_than_the_window() {
        let mut estimator = DelayEstimator::default();
        assert_eq!(estimate_delay(&mut estimator, 0, 1), 0);
        assert_eq!(estimate_delay(&mut estimator, 100, 3_600_001), 3_600_000);
        assert_eq!(estimate_delay(&mut estimator, 200, 3_600_001), 3_600_000);
    }

    #[test]
    fn clock_drift_does_not_accumulate() {
        let mut estimator = DelayEstimator::default();
        // The clocks drift by 3 ms per window. The baseline is at most two windows old.
        let drifting = (0..10).map(|window| {
            let sent_ms = window * (WINDOW_MS + 1);
            estimate_delay(&mut estimator, sent_ms, 1 + window * 3)
        });
        let delays = drifting.collect::<Vec<_>>();
        assert!(delays.iter().all(|delay_ms| *delay_ms <= 6), "{delays:?}");
    }

    #[test]
    fn new_leader_or_reboot_resets_the_baseline() {
        let mut estimator = DelayEstimator::default();
        assert_eq!(estimate_delay(&mut estimator, 1_000, 1), 0);
        let sent = SendTime::from(clock_reading("theirs", 1_000));
        assert_eq!(
            estimator.estimate(leader(2, 3), &sent, &clock_reading("ours", 9_000)),
            Some(0)
        );
        let rebooted = SendTime::from(clock_reading("theirs again", 10));
        assert_eq!(
            estimator.estimate(leader(2, 3), &rebooted, &clock_reading("ours", 9_100)),
            Some(0)
        );
    }

    #[test]
    fn deposed_leader_has_no_delay_and_keeps_the_baseline() {
        let mut estimator = DelayEstimator::default();
        assert_eq!(estimate_delay(&mut estimator, 1_000, 1), 0);
        let sent = SendTime::from(clock_reading("deposed", 500));
        let arrived = clock_reading("ours", 9_000);
        assert_eq!(estimator.estimate(leader(2, 1), &sent, &arrived), None);
        assert_eq!(estimate_delay(&mut estimator, 1_100, 8_001), 8_000);
    }
}
