//! Counts what the chaos rounds (seeded runs with random faults) covered, by name: faults, operator
//! commands and plan outcomes. It also checks the counts against `FAULTS`, which gives each fault's
//! minimum per 100 rounds.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;

use super::platform::FAULTS;

#[derive(Debug, Default)]
pub struct Coverage(Mutex<BTreeMap<String, u64>>);

impl Coverage {
    pub fn count(&self, what: &str) {
        *self.0.lock().unwrap().entry(what.to_owned()).or_default() += 1;
    }

    pub fn get(&self, what: &str) -> u64 {
        self.0.lock().unwrap().get(what).copied().unwrap_or(0)
    }

    /// Formats the minimum fault counts for this many rounds, for the results table of `cargo xtask
    /// suites`.
    #[cfg(not(feature = "replay"))]
    pub fn format_minimums(rounds: u64) -> String {
        let each = FAULTS
            .iter()
            .map(|(what, minimum)| format!("{what}={}", minimum * rounds / 100));
        format!("at least: {}", each.collect::<Vec<_>>().join(" "))
    }

    /// Returns the kinds of fault that occurred too rarely for this many rounds.
    pub fn shortfalls(&self, rounds: u64) -> Vec<String> {
        let short = FAULTS
            .iter()
            .map(|(what, minimum)| (*what, self.get(what), minimum * rounds / 100))
            .filter(|(_, observed, minimum)| observed < minimum);
        short
            .map(|(what, observed, minimum)| format!("{what}: {observed}, at least {minimum}"))
            .collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faults:")?;
        for (what, _) in FAULTS {
            write!(f, " {what}={}", self.get(what))?;
        }
        f.write_str(" covered:")?;
        let observed = self.0.lock().unwrap();
        let others = observed
            .iter()
            .filter(|(what, _)| FAULTS.iter().all(|(fault, _)| fault != what));
        for (what, times) in others {
            write!(f, " {what}={times}")?;
        }
        Ok(())
    }
}

#[test]
fn reports_uncovered_fault_kinds() {
    let observed = Coverage::default();
    for _ in 0..50 {
        observed.count("kill");
    }
    let shortfalls = observed.shortfalls(100);
    assert_eq!(shortfalls.len(), FAULTS.len() - 1, "{shortfalls:?}");
    let second = FAULTS[1].0;
    let prefix = format!("faults: kill=50 {second}=0 ");
    assert!(observed.to_string().starts_with(&prefix));
}
