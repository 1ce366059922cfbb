//! Checks invariant I2 on a trace: update plans never have more than `max_unavailable` serving
//! nodes down at the same instant.
//!
//! Downtime is measured from the process exits and health probes that the observer recorded. The
//! journal is used only to attribute a stop to a plan. A plan stops a database only after a restart
//! permit, the host's committed request to restart it.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::fleet::intent::PermitKind;

use crate::trace::{Process, Trace};

/// A database counts as serving if it was healthy this long before it exited. The margin covers the
/// 50 ms probe interval and slow responses on a busy machine.
const SERVING_MARGIN_MS: u64 = 600;
/// The observer may notice an exit up to this long after the next process has started.
const EXIT_LAG_MS: u64 = 1_000;

pub fn check(trace: &Trace) -> Vec<String> {
    // The start, end and node name of each downtime that a plan caused.
    let mut downtimes: Vec<(u64, u64, &str)> = trace
        .processes()
        .filter(|process| stopped_by_plan(trace, process))
        .filter_map(|process| {
            let end = process.ended_ms?;
            let name = process.database.as_str();
            let recovered_ms = trace.healthy_from(name, end.min(next_start(trace, process, end)));
            let recovered_ms = recovered_ms.unwrap_or(trace.header.to_ms);
            Some((end, recovered_ms, name))
        })
        .collect();
    downtimes.sort_unstable();
    let mut violations = Vec::new();
    // The number of nodes that are down rises only when a downtime starts, so check those instants.
    for (from, _, _) in &downtimes {
        let names: std::collections::BTreeSet<&str> = downtimes
            .iter()
            .filter(|(down_from, end, _)| down_from <= from && from < end)
            .map(|(.., name)| *name)
            .collect();
        let names: Vec<&str> = names.into_iter().collect();
        let result = check_down_count(&names, trace.header.max_unavailable);
        violations.extend(result.err().map(|why| format!("{why} (at {from})")));
    }
    violations
}

/// Checks the set of nodes that plans have down at one instant against the limit.
pub fn check_down_count<T: ToString>(down: &[T], allowed: usize) -> Result<(), String> {
    if down.len() <= allowed {
        return Ok(());
    }
    let down: Vec<String> = down.iter().map(T::to_string).collect();
    Err(format!(
        "plans took {} down at once, but the limit is {allowed}",
        down.join(", ")
    ))
}

/// Returns the start time of the database's next process, or `u64::MAX` if there is none. On a busy
/// machine, the observer may notice an exit only after that process has already become healthy.
fn next_start(trace: &Trace, process: &Process, end: u64) -> u64 {
    let later = trace.processes().filter(|other| {
        other.database == process.database
            && other.started_ms > process.started_ms
            && other.started_ms + EXIT_LAG_MS >= end
    });
    let starts = later.map(|other| other.started_ms);
    starts.min().unwrap_or(u64::MAX)
}

/// Returns whether a plan stopped this process: it was serving, its node had received a restart
/// permit, and no fault affected it.
fn stopped_by_plan(trace: &Trace, process: &Process) -> bool {
    let Some(end) = process.ended_ms else {
        return false;
    };
    let name = process.database.as_str();
    let was_serving = trace
        .version_at(name, end.saturating_sub(SERVING_MARGIN_MS))
        .is_some();
    let faulted = trace.faults().any(|fault| {
        fault.databases.contains(name)
            && fault.from_ms <= end
            && end <= fault.until_ms + SERVING_MARGIN_MS
    });
    let permitted = trace.facts().any(|entry| {
        let is_restart_permit = matches!(&entry.fact, Fact::Permitted { node, kind: PermitKind::Restart, .. } if node.as_str() == name);
        is_restart_permit && entry.at_ms <= end && entry.at_ms >= process.started_ms
    });
    was_serving && !faulted && permitted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{health, permitted, process, valid_trace};

    #[test]
    fn detects_two_nodes_down_at_once() {
        let mut trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        for name in ["n2", "n3"] {
            trace.events.push(health(3_000, name, Some("1.0.0")));
            trace.events.push(process(name, 2_900, Some(7_000), "old"));
            trace
                .events
                .push(permitted(6_900, name, 7, PermitKind::Restart, 1));
            trace.events.push(health(7_010, name, None));
            trace.events.push(health(8_000, name, Some("1.1.0")));
        }
        assert!(check(&trace)[0].contains("at once"));
    }

    /// On a loaded machine, an exit can be noticed after the next process is already healthy. The
    /// database must not count as down from then until its next restart.
    #[test]
    fn late_observed_exit_is_not_downtime() {
        let mut trace = valid_trace();
        for (name, from) in [("n2", 3_000), ("n3", 7_000)] {
            trace.events.push(health(from, name, Some("1.0.0")));
            trace
                .events
                .push(permitted(from + 900, name, 7, PermitKind::Restart, 1));
            trace.events.push(health(from + 1_000, name, None));
            trace.events.push(health(from + 1_400, name, Some("1.1.0")));
            trace
                .events
                .push(process(name, from - 100, Some(from + 1_500), "old"));
            trace.events.push(process(name, from + 1_100, None, "new"));
        }
        assert_eq!(check(&trace), Vec::<String>::new());
    }
}
