//! I2: plans never have more than `max_unavailable` serving nodes down at the same instant.
//!
//! Downtime is measured from process exits and health probes. The journal is used only to attribute
//! a stop to a plan.

use aegis_updates_core::fleet::intent::PermitKind;
use aegis_updates_core::journal::fact::Fact;

use crate::tape::{Process, Tape};

/// A database counts as serving if it was healthy this long before it exited. The margin covers the
/// 50 ms probe interval and slow responses on a busy machine.
const BEFORE_MS: u64 = 600;
/// The observer may notice an exit up to this long after the next process has started.
const SEEN_LATE_MS: u64 = 1_000;

pub fn check(tape: &Tape) -> Vec<String> {
    let mut down: Vec<(u64, u64, &str)> = tape
        .processes()
        .filter(|process| by_plan(tape, process))
        .filter_map(|process| {
            let end = process.ended_ms?;
            let name = process.database.as_str();
            let again = tape.healthy_from(name, end.min(next_start(tape, process, end)));
            let again = again.unwrap_or(tape.header.to_ms);
            Some((end, again, name))
        })
        .collect();
    down.sort_unstable();
    let mut found = Vec::new();
    for (from, _, _) in &down {
        let names: std::collections::BTreeSet<&str> = down
            .iter()
            .filter(|(permit, end, _)| permit <= from && from < end)
            .map(|(.., name)| *name)
            .collect();
        let names: Vec<&str> = names.into_iter().collect();
        let judged = judge(&names, tape.header.max_unavailable);
        found.extend(judged.err().map(|why| format!("{why} (at {from})")));
    }
    found
}

/// Checks the set of nodes that plans have down at one instant against the limit.
pub fn judge<T: ToString>(down: &[T], allowed: usize) -> Result<(), String> {
    if down.len() <= allowed {
        return Ok(());
    }
    let down: Vec<String> = down.iter().map(T::to_string).collect();
    Err(format!(
        "plans took {} down together, but the limit is {allowed}",
        down.join(", ")
    ))
}

/// Returns the start time of the database's next process. On a busy machine, the observer may
/// notice an exit only after that process has already become healthy.
fn next_start(tape: &Tape, process: &Process, end: u64) -> u64 {
    let later = tape.processes().filter(|other| {
        other.database == process.database
            && other.started_ms > process.started_ms
            && other.started_ms + SEEN_LATE_MS >= end
    });
    let starts = later.map(|other| other.started_ms);
    starts.min().unwrap_or(u64::MAX)
}

/// Returns whether a plan stopped this process: it was serving, its node had received a restart
/// permit, and no fault affected it.
fn by_plan(tape: &Tape, process: &Process) -> bool {
    let Some(end) = process.ended_ms else {
        return false;
    };
    let name = process.database.as_str();
    let served = tape
        .version_at(name, end.saturating_sub(BEFORE_MS))
        .is_some();
    let hurt = tape.faults().any(|fault| {
        fault.databases.contains(name) && fault.from_ms <= end && end <= fault.until_ms + BEFORE_MS
    });
    let permitted = tape.facts().any(|written| {
        let second = matches!(&written.fact, Fact::Permitted { node, kind: PermitKind::Restart, .. } if node.as_str() == name);
        second && written.at_ms <= end && written.at_ms >= process.started_ms
    });
    served && !hurt && permitted
}

#[cfg(test)]
mod tests {
    use super::super::fabricated::{good, health, permitted, process};
    use super::*;

    #[test]
    fn two_that_are_down_by_plan_at_once_are_found() {
        let mut tape = good();
        assert_eq!(check(&tape), Vec::<String>::new());
        for name in ["n2", "n3"] {
            tape.lines.push(health(3_000, name, Some("1.0.0")));
            tape.lines.push(process(name, 2_900, Some(7_000), "old"));
            tape.lines
                .push(permitted(6_900, name, 7, PermitKind::Restart, 1));
            tape.lines.push(health(7_010, name, None));
            tape.lines.push(health(8_000, name, Some("1.1.0")));
        }
        assert!(check(&tape)[0].contains("together"));
    }

    /// On a loaded machine, an exit can be noticed after the next process is already healthy. The
    /// database must not count as down from then until its next restart.
    #[test]
    fn an_end_that_is_seen_late_is_no_time_down() {
        let mut tape = good();
        for (name, from) in [("n2", 3_000), ("n3", 7_000)] {
            tape.lines.push(health(from, name, Some("1.0.0")));
            tape.lines
                .push(permitted(from + 900, name, 7, PermitKind::Restart, 1));
            tape.lines.push(health(from + 1_000, name, None));
            tape.lines.push(health(from + 1_400, name, Some("1.1.0")));
            tape.lines
                .push(process(name, from - 100, Some(from + 1_500), "old"));
            tape.lines.push(process(name, from + 1_100, None, "new"));
        }
        assert_eq!(check(&tape), Vec::<String>::new());
    }
}
