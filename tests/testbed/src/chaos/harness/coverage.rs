//! Counts what the chaos rounds covered, by name: faults, operator commands and plan outcomes. It
//! also checks the counts against `FAULTS`, which gives each fault's minimum per 100 rounds.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use super::platform::FAULTS;

#[derive(Debug, Default)]
pub struct Coverage(Mutex<BTreeMap<String, u64>>);

impl Coverage {
    pub fn count(&self, name: &str) {
        *self.0.lock().unwrap().entry(name.to_owned()).or_default() += 1;
    }

    pub fn get(&self, name: &str) -> u64 {
        self.0.lock().unwrap().get(name).copied().unwrap_or(0)
    }

    /// Formats every count as `NAME=COUNT`.
    pub fn format_counts(&self) -> String {
        let counts = self.0.lock().unwrap();
        let pairs = counts.iter().map(|(name, times)| format!("{name}={times}"));
        pairs.collect::<Vec<_>>().join(" ")
    }

    /// Formats the minimum fault counts for this many rounds, for the results table of `cargo xtask
    /// suites`.
    pub fn format_minimums(rounds: u64) -> String {
        let minimums = FAULTS
            .iter()
            .map(|(name, minimum)| format!("{name}={}", minimum * rounds / 100));
        format!("at least: {}", minimums.collect::<Vec<_>>().join(" "))
    }

    /// Returns the kinds of fault that occurred too rarely for this many rounds.
    pub fn shortfalls(&self, rounds: u64) -> Vec<String> {
        let below_minimum = FAULTS
            .iter()
            .map(|(name, minimum)| (*name, self.get(name), minimum * rounds / 100))
            .filter(|(_, observed, minimum)| observed < minimum);
        below_minimum
            .map(|(name, observed, minimum)| format!("{name}: {observed}, at least {minimum}"))
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faults:")?;
        for (name, _) in FAULTS {
            write!(f, " {name}={}", self.get(name))?;
        }
        f.write_str(" covered:")?;
        let counts = self.0.lock().unwrap();
        let others = counts
            .iter()
            .filter(|(name, _)| FAULTS.iter().all(|(fault, _)| fault != name));
        for (name, times) in others {
            write!(f, " {name}={times}")?;
        }
        Ok(())
    }
}

#[test]
fn reports_uncovered_fault_kinds() {
    let coverage = Coverage::default();
    for _ in 0..50 {
        coverage.count("kill");
    }
    let shortfalls = coverage.shortfalls(100);
    assert_eq!(shortfalls.len(), FAULTS.len() - 1, "{shortfalls:?}");
    let second_fault = FAULTS[1].0;
    let prefix = format!("faults: kill=50 {second_fault}=0 ");
    assert!(coverage.to_string().starts_with(&prefix));
}
