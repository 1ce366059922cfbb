//! Checks a scenario against its expectations. The `report` module prints the verdicts.
//!
//! An invariant must hold under any fault, so it accepts many outcomes. A scenario expects exactly
//! one: this status, these nodes in this order, and this many starts of these binaries.

mod databases;
mod plan;
#[cfg(test)]
mod tests;
mod traffic;

use crate::scenario_result::ScenarioResult;

/// The outcome of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub name: &'static str,
    pub ok: bool,
    /// What was observed and, for a failed check, what was expected.
    pub detail: String,
}

impl Verdict {
    /// Returns whether the check only measures the harness, and the machine kept that from running.
    /// The observer sleeps for a few milliseconds at a time, so a long gap is a scheduling delay.
    pub fn is_starved(&self, scenario: &ScenarioResult) -> bool {
        !self.ok
            && matches!(self.name, "observer" | "rate")
            && scenario.observations.scan_gap_ms_max > databases::SCAN_GAP_MS_MAX
    }

    /// Returns the word that precedes the check in a report.
    pub fn mark(&self, scenario: &ScenarioResult) -> &'static str {
        match self.ok {
            true => "ok",
            false if self.is_starved(scenario) => "BUSY",
            false => "FAIL",
        }
    }
}

/// Runs every check on a scenario, in the order of the report.
pub fn check_all(scenario: &ScenarioResult) -> Vec<Verdict> {
    let mut verdicts = vec![
        plan::status(scenario),
        plan::updated_nodes(scenario),
        plan::order(scenario),
        traffic::requests(scenario),
        traffic::load_was_sufficient(scenario),
        traffic::rate(scenario),
        traffic::writes(scenario),
        databases::availability(scenario),
        databases::starts(scenario),
        databases::final_digests(scenario),
        databases::only_allowed_binaries(scenario),
        databases::versions(scenario),
        databases::observer_coverage(scenario),
    ];
    verdicts.extend_from_slice(&scenario.extra_checks);
    verdicts
}
