//! Checks invariant I7: at most one generation acts on a host, and an action starts only after the
//! previous one has ended. A generation is a per-node counter that increases with each instruction
//! from the leader. An action, also called an effect, is one operation on the host, such as a
//! restart.
//!
//! In a trace, no two processes may use one data directory at the same time. No journal fact may
//! carry an older generation than an earlier fact about the same node.

use std::collections::BTreeMap;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::Generation;

use super::check_facts;
use super::journal_state::JournalState;
use crate::trace::{Process, Trace, TraceEvent};

/// The kernel reports a start time to within 10 ms, and an exit is noticed only at the observer's
/// next check.
const SLACK_MS: u64 = 50;

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations = overlapping_processes(trace);
    violations.extend(check_facts(trace, check_fact));
    violations
}

/// Checks that a journal fact does not carry an older generation than its node's newest.
pub fn check_fact(before: &JournalState, _term: u64, fact: &Fact) -> Result<(), String> {
    let (node, generation) = match fact {
        Fact::Granted {
            node, generation, ..
        }
        | Fact::Reverted { node, generation }
        | Fact::Permitted {
            node, generation, ..
        }
        | Fact::StepEntered {
            node, generation, ..
        }
        | Fact::Answered {
            node, generation, ..
        } => (node, *generation),
        _ => return Ok(()),
    };
    let newest = before.nodes.get(node).map(|node| node.newest_generation);
    // `None`, because the journal does not show which action is in progress.
    check_action_start(generation, newest.unwrap_or_default(), None)
        .map_err(|why| format!("{node}: {why}"))
}

/// Checks that an action for `generation` may start. `newest` is the newest generation that has
/// acted on the host, and `running` is the ID of the action in progress, if any.
pub fn check_action_start(
    generation: Generation,
    newest: Generation,
    running: Option<u64>,
) -> Result<(), String> {
    if let Some(running_id) = running {
        return Err(format!(
            "an action for {generation} started while action {running_id} was running"
        ));
    }
    if generation < newest {
        return Err(format!("{generation} acted after {newest}"));
    }
    Ok(())
}

/// Returns a violation for each pair of processes that used one database's data directory at the
/// same time.
fn overlapping_processes(trace: &Trace) -> Vec<String> {
    // The observer may notice an exit as late as its longest gap between two scans.
    let gap_ms = trace.events.iter().find_map(|event| match event {
        TraceEvent::ScanGap { ms } => Some(*ms),
        _ => None,
    });
    let slack_ms = gap_ms.unwrap_or_default() + SLACK_MS;
    let mut by_database: BTreeMap<&str, Vec<&Process>> = BTreeMap::new();
    for process in trace.processes() {
        let database_processes = by_database.entry(&process.database).or_default();
        database_processes.push(process);
    }
    let mut violations = Vec::new();
    for (name, mut processes) in by_database {
        processes.sort_by_key(|process| process.started_ms);
        for pair in processes.windows(2) {
            let [first, second] = pair else { continue };
            let end = first.ended_ms.unwrap_or(u64::MAX);
            if end > second.started_ms + slack_ms {
                violations.push(format!(
                    "two processes of {name} overlapped: pid {} until {end}, pid {} from {}",
                    first.pid, second.pid, second.started_ms
                ));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::fleet::intent::PermitKind;

    use super::*;
    use crate::rules::fixtures::{all_healthy, granted, permitted, process, valid_trace};

    #[test]
    fn detects_two_processes_on_one_directory() {
        let mut trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        trace.events.push(process("n2", 4_000, None, "old"));
        assert!(check(&trace)[0].contains("overlapped"));
    }

    #[test]
    fn detects_action_by_older_generation() {
        let mut trace = valid_trace();
        trace
            .events
            .push(granted(50, "n2", 9, "update", all_healthy()));
        trace
            .events
            .push(permitted(51, "n2", 8, PermitKind::Restart, 3));
        assert!(check(&trace)[0].contains("acted after"));
    }

    #[test]
    fn detects_stale_or_concurrent_action() {
        let generation = |number| Generation {
            incarnation: 1,
            number,
        };
        assert_eq!(
            check_action_start(generation(2), generation(2), None),
            Ok(())
        );
        assert!(check_action_start(generation(1), generation(2), None).is_err());
        assert!(check_action_start(generation(3), generation(2), Some(7)).is_err());
    }
}
