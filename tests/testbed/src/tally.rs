//! Counts the runs, faults, outcomes and invariant violations of a test that injects many
//! faults in turn, and prints them as one summary line. `cargo xtask suites` finds that line by its
//! `net` prefix.

use std::collections::BTreeMap;
use std::fmt;

use tokio::time::Instant;

pub struct Tally {
    suite: &'static str,
    started_at: Instant,
    pub runs: usize,
    /// The number of runs with each fault.
    pub faults: BTreeMap<String, usize>,
    /// The number of runs with each outcome.
    pub outcomes: BTreeMap<String, usize>,
    pub violations: Vec<String>,
}

impl Tally {
    pub fn new(suite: &'static str) -> Self {
        Self {
            suite,
            started_at: Instant::now(),
            runs: 0,
            faults: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    pub fn count_run(&mut self, fault: &str) {
        self.runs += 1;
        *self.faults.entry(fault.to_owned()).or_default() += 1;
    }

    /// Counts an outcome, or anything else that a run has reached.
    pub fn cover(&mut self, outcome: impl Into<String>) {
        *self.outcomes.entry(outcome.into()).or_default() += 1;
    }

    /// Records one run with `fault`. The outcome is how the run ended, or the violation.
    pub fn record(&mut self, fault: &str, outcome: Result<String, String>) {
        self.count_run(fault);
        match outcome {
            Ok(label) => self.cover(label),
            Err(why) => {
                println!("VIOLATION {fault}: {why}");
                self.violations.push(format!("{fault}: {why}"));
            }
        }
    }

    /// Prints the summary line, and panics if there was a violation.
    pub fn finish(self) {
        println!("{self}");
        assert!(self.runs > 0, "{}: no case was run", self.suite);
        assert!(
            self.violations.is_empty(),
            "{}: {:#?}",
            self.suite,
            self.violations
        );
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format_counts = |counts: &BTreeMap<String, usize>| {
            let entries = counts.iter().map(|(name, count)| format!("{name}={count}"));
            entries.collect::<Vec<_>>().join(" ")
        };
        write!(
            f,
            "net {}: runs={} violations={} seconds={:.0} faults: {} covered: {}",
            self.suite,
            self.runs,
            self.violations.len(),
            self.started_at.elapsed().as_secs_f64(),
            format_counts(&self.faults),
            format_counts(&self.outcomes)
        )
    }
}
