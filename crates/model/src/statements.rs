//! Judges whether clients' statements fail more often on a release than before it.
//!
//! A node is compared with its own past, because nodes can serve different applications.
//! `host_machine::statements` collects the counts, and `state_machine::statements` pauses the plan.

use std::collections::VecDeque;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::plans::findings::{FindingKind, NodeFinding};

/// The fewest statements that are judged, and that complete a period of the history.
const STATEMENTS_MIN: u64 = 20;
const BASELINE_MIN: u64 = 10;
/// A peer sends a failing write three times, so this takes more than two such writes.
const FAILURES_MIN: u64 = 7;
/// With fewer than `STATEMENTS_MIN`, it takes more than three.
const QUIET_FAILURES_MIN: u64 = 10;
/// The smallest rise that matters, in percentage points.
const RISE_MIN: u64 = 15;
/// Values of `g_statistic`. Chance causes such a rise about once in 30,000 and in 700 comparisons.
const CERTAIN: f64 = 16.0;
const LIKELY: f64 = 9.0;
const PERIODS_MAX: usize = 60;
const RECENT_PERIODS: usize = 4;

/// A number of statements, with their failures and their total duration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub total: u64,
    pub failed: u64,
    pub duration_ms: u64,
}

/// One reading of a database's counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Every statement since the database started.
    pub all: Counts,
    /// The daemon's statements since the daemon started.
    pub own: Counts,
}

/// Why there are no `Counters`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unread {
    /// The database has no counters, or the operator has turned the check off.
    Unsupported,
    NoResponse,
}

/// A node's recent statements. Only traffic displaces older periods, so a quiet node keeps its past.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History(VecDeque<Counts>);

/// A node's statements before its update.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    pub overall: Counts,
    /// The worst period, if it stands out. A burst of good statements can hide a client that always
    /// gets errors, and a recurring job can fail in bursts.
    pub peak: Option<Counts>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Steady,
    Rose,
    /// The share is higher, but chance or the baseline's peak explains that.
    Inconclusive,
    TooFew,
    NoBaseline,
    NoResponse,
}

/// A verdict with its evidence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judgement {
    pub verdict: Verdict,
    pub before: Counts,
    pub after: Counts,
}

impl Counts {
    pub const fn plus(self, other: Self) -> Self {
        Self {
            total: self.total.saturating_add(other.total),
            failed: self.failed.saturating_add(other.failed),
            duration_ms: self.duration_ms.saturating_add(other.duration_ms),
        }
    }

    pub fn minus(self, other: Self) -> Self {
        let total = self.total.saturating_sub(other.total);
        Self {
            total,
            failed: self.failed.saturating_sub(other.failed).min(total),
            duration_ms: self.duration_ms.saturating_sub(other.duration_ms),
        }
    }

    pub fn failed_percent(self) -> u64 {
        self.failed.saturating_mul(100) / self.total.max(1)
    }

    fn is_far_above(self, earlier: Self) -> bool {
        self.failed_percent()
            .saturating_sub(earlier.failed_percent())
            >= RISE_MIN
    }

    fn exceeds(self, earlier: Self, confidence: f64) -> bool {
        self.failed >= FAILURES_MIN
            && self.is_far_above(earlier)
            && g_statistic(earlier, self) >= confidence
    }

    fn log_likelihood(self) -> f64 {
        let term = |count: u64| match count {
            0 => 0.0,
            _ => count as f64 * (count as f64 / self.total as f64).ln(),
        };
        term(self.failed) + term(self.total.saturating_sub(self.failed))
    }
}

/// The likelihood-ratio test (G-test) for a difference between two shares. Only hosts compute it, so
/// its rounding cannot make members diverge.
fn g_statistic(first: Counts, second: Counts) -> f64 {
    2.0 * (first.log_likelihood() + second.log_likelihood() - first.plus(second).log_likelihood())
}

impl History {
    pub fn record(&mut self, counts: Counts) {
        match self.0.back_mut() {
            Some(open) if open.total < STATEMENTS_MIN => *open = open.plus(counts),
            _ => self.0.push_back(counts),
        }
        if self.0.len() > PERIODS_MAX {
            self.0.pop_front();
        }
    }

    pub fn sum(&self) -> Counts {
        self.0.iter().copied().fold(Counts::default(), Counts::plus)
    }

    pub fn recent(&self) -> Counts {
        let periods = self.0.iter().rev().take(RECENT_PERIODS);
        periods.copied().fold(Counts::default(), Counts::plus)
    }

    pub fn baseline(&self) -> Baseline {
        let overall = self.sum();
        let outliers = self
            .0
            .iter()
            .copied()
            .filter(|it| it.exceeds(overall, LIKELY));
        // A single burst that has ended must not excuse a release.
        let may_recur = outliers.clone().count() > 1 || self.recent().failed > 0;
        let peak = outliers.max_by_key(|it| it.failed_percent());
        Baseline {
            overall,
            peak: peak.filter(|_| may_recur),
        }
    }
}

/// Compares the statements on the release with the baseline. `after` is `None` if they are unknown.
pub fn judge(baseline: Baseline, after: Option<Counts>) -> Judgement {
    let Baseline {
        overall: before,
        peak,
    } = baseline;
    let has_risen = |after: Counts| {
        after.exceeds(before, CERTAIN) && peak.is_none_or(|peak| after.exceeds(peak, LIKELY))
    };
    let verdict = match after {
        None => Verdict::NoResponse,
        Some(after) if after.total < STATEMENTS_MIN && after.failed < QUIET_FAILURES_MIN => {
            Verdict::TooFew
        }
        Some(_) if before.total < BASELINE_MIN => Verdict::NoBaseline,
        Some(after) if has_risen(after) => Verdict::Rose,
        Some(after) if after.is_far_above(before) => Verdict::Inconclusive,
        Some(_) => Verdict::Steady,
    };
    Judgement {
        verdict,
        before,
        after: after.unwrap_or_default(),
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mean_ms = self.duration_ms as f64 / self.total.max(1) as f64;
        let (percent, total) = (self.failed_percent(), self.total);
        write!(
            f,
            "{percent}% errors in {total} (mean latency {mean_ms:.1} ms)"
        )
    }
}

impl From<Judgement> for NodeFinding {
    fn from(judgement: Judgement) -> Self {
        match judgement.verdict {
            Verdict::Steady => Self::new(FindingKind::Detail, judgement),
            _ => Self::notice(judgement),
        }
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = format!("{} after the update, {} before", self.after, self.before);
        f.write_str("statements ")?;
        match self.verdict {
            Verdict::Steady => write!(f, "are steady: {figures}"),
            Verdict::Rose => write!(f, "fail more often: {figures}"),
            Verdict::Inconclusive => write!(
                f,
                "were not judged, because the rise may be normal variation: {figures}"
            ),
            Verdict::TooFew if self.after.failed > 0 => {
                write!(f, "failed, but were too few to judge: {figures}")
            }
            Verdict::TooFew => write!(
                f,
                "were not judged: the soak had too little traffic for an error rate (fewer than {STATEMENTS_MIN})"
            ),
            Verdict::NoBaseline => write!(
                f,
                "were not judged: {} after the update, but too few were counted before it",
                self.after
            ),
            Verdict::NoResponse => {
                f.write_str("were not judged: the database's counters were unavailable")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pair is (failed, total).
    fn verdict(periods: &[(u64, u64)], after: (u64, u64)) -> Verdict {
        let counts = |(failed, total): (u64, u64)| Counts {
            total,
            failed,
            duration_ms: 0,
        };
        let mut history = History::default();
        for period in periods {
            history.record(counts(*period));
        }
        judge(history.baseline(), Some(counts(after))).verdict
    }

    /// Returns the exact probability of a pause. Each pair is (probability of a failure, total).
    fn pause_probability(before: (f64, u64), after: (f64, u64)) -> f64 {
        let outcomes = |(share, total): (f64, u64)| {
            let mut next = (1.0 - share).powi(total as i32);
            (0..=total).map(move |failed| {
                let probability = next;
                next *= (total - failed) as f64 / (failed + 1) as f64 * share / (1.0 - share);
                ((failed, total), probability)
            })
        };
        let mut sum = 0.0;
        for (earlier, first) in outcomes(before) {
            for (later, second) in outcomes(after) {
                if verdict(&[earlier], later) == Verdict::Rose {
                    sum += first * second;
                }
            }
        }
        sum
    }

    #[test]
    fn steady_errors_almost_never_pause() {
        for share in [0.02, 0.3, 0.6] {
            for (before, after) in [
                (100, 12),
                (500, 15),
                (10, 20),
                (10, 300),
                (30, 50),
                (100, 100),
                (500, 20),
            ] {
                let probability = pause_probability((share, before), (share, after));
                assert!(
                    probability < 2e-4,
                    "{share} {before} {after}: {probability}"
                );
            }
        }
    }

    /// Aegis allows one client 50 statements in the default soak.
    #[test]
    fn failing_third_is_noticed_with_one_client() {
        assert!(pause_probability((0.0, 100), (1.0 / 3.0, 50)) > 0.99);
        assert!(pause_probability((0.01, 1_000), (1.0 / 3.0, 50)) > 0.99);
    }

    #[test]
    fn quiet_client_whose_statements_all_fail_is_noticed() {
        assert_eq!(verdict(&[(0, 100)], (14, 14)), Verdict::Rose);
    }

    #[test]
    fn weak_evidence_does_not_pause() {
        assert_eq!(verdict(&[(0, 1_000)], (9, 9)), Verdict::TooFew);
        assert_eq!(verdict(&[(0, 9)], (50, 50)), Verdict::NoBaseline);
        assert_eq!(verdict(&[(0, 1_000)], (6, 20)), Verdict::Inconclusive);
        assert_eq!(verdict(&[(0, 90_000)], (900, 9_000)), Verdict::Steady);
        assert_eq!(
            judge(Baseline::default(), None).verdict,
            Verdict::NoResponse
        );
    }

    #[test]
    fn burst_does_not_hide_a_client_that_always_gets_errors() {
        let past = [(9, 30), (9, 5_000), (9, 30)];
        assert_eq!(verdict(&past, (30, 90)), Verdict::Inconclusive);
        assert_eq!(verdict(&past, (90, 90)), Verdict::Rose);
    }

    #[test]
    fn only_recurring_bursts_excuse_a_release() {
        let once = [vec![(9, 25)], vec![(0, 25); 20]].concat();
        assert_eq!(verdict(&once, (1_000, 3_000)), Verdict::Rose);
        let twice = once.repeat(2);
        assert_eq!(verdict(&twice, (1_000, 3_000)), Verdict::Inconclusive);
    }

    #[test]
    fn only_traffic_displaces_the_past() {
        let past = |recent: (u64, u64)| [vec![(0, 90_000)], vec![recent; PERIODS_MAX]].concat();
        assert_eq!(verdict(&past((9, 30)), (30, 90)), Verdict::Steady);
        assert_eq!(verdict(&past((0, 0)), (30, 90)), Verdict::Rose);
    }
}
