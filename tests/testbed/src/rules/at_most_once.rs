//! Checks invariant I8 on a trace: no step takes effect twice.
//!
//! Each instruction from the leader to a node has a generation, a per-node counter. A grant is the
//! instruction to update or roll back. A permit is the host's committed request to drain, restart
//! or start its database, and has an attempt number. Generations and attempt numbers only increase,
//! and each generation has one result (`Fact::Answered`). Without faults, an update to a working
//! release starts the database only once.

use std::collections::BTreeMap;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::{Generation, NodeName};

use super::check_facts;
use super::journal_state::JournalState;
use crate::trace::{FactEntry, Trace};

/// The tolerated skew between the journal's clock and the observer's.
const SLACK_MS: u64 = 200;

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations = check_facts(trace, check_fact);
    violations.extend(
        trace
            .all_facts()
            .filter_map(|entry| check_start_count(trace, entry)),
    );
    violations
}

/// Checks that a journal fact does not repeat an earlier grant, permit or result.
pub fn check_fact(before: &JournalState, _term: u64, fact: &Fact) -> Result<(), String> {
    match fact {
        Fact::Granted {
            node, generation, ..
        } => match before.nodes.get(node).map(|node| node.newest_generation) {
            Some(newest) if newest >= *generation => {
                Err(format!("{node} was granted {generation} after {newest}"))
            }
            _ => Ok(()),
        },
        Fact::Permitted {
            node,
            generation,
            kind,
            attempt,
        } => {
            let node_state = before.nodes.get(node);
            let node_state = node_state.filter(|node| node.newest_generation == *generation);
            match node_state.and_then(|node| node.attempts.get(kind)) {
                Some(newest) if newest >= attempt => Err(format!(
                    "{node} got the {kind:?} permit of {generation} as attempt {attempt} after attempt {newest}"
                )),
                _ => Ok(()),
            }
        }
        Fact::Answered {
            node, generation, ..
        } => {
            let node_state = before.nodes.get(node);
            if node_state
                .is_some_and(|node| node.newest_generation == *generation && node.has_result)
            {
                return Err(format!("{node} reported a result for {generation} twice"));
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Checks that no node's generation is lower than the one in `seen`, and updates `seen`.
pub fn check_generations_increase<'a>(
    seen: &mut BTreeMap<NodeName, Generation>,
    nodes: impl Iterator<Item = (&'a NodeName, Generation)>,
) -> Result<(), String> {
    let mut result = Ok(());
    for (name, generation) in nodes {
        let previous = seen.entry(name.clone()).or_default();
        if generation < *previous {
            result = Err(format!(
                "the generation of {name} decreased from {previous} to {generation}"
            ));
        }
        *previous = generation;
    }
    result
}

/// Checks that an action took effect at most `allowed` times in one generation. A host that is
/// isolated from the cluster is allowed one more, because it may restore its database on its own.
pub fn check_effect_count(
    action: &str,
    times: u32,
    allowed: u32,
    isolated: bool,
) -> Result<(), String> {
    if times <= allowed + u32::from(isolated) {
        return Ok(());
    }
    Err(format!(
        "{action} took effect {times} times in one generation"
    ))
}

/// Checks that at most one process started between the grant of an update and the host's `updated`
/// result.
fn check_start_count(trace: &Trace, result_entry: &FactEntry) -> Option<String> {
    let Fact::Answered {
        plan,
        node,
        generation,
        answer,
        ..
    } = &result_entry.fact
    else {
        return None;
    };
    let plan = plan.to_string();
    let release_works = trace.plans().any(|of| of.id == plan && of.release_works);
    let faulted = trace
        .faults()
        .any(|fault| fault.databases.contains(node.as_str()) || fault.may_fail_plan);
    if answer != "updated" || !release_works || faulted {
        return None;
    }
    let granted = trace.facts().find(|entry| {
        matches!(&entry.fact, Fact::Granted { node: of, generation: number, .. } if (of, number) == (node, generation))
    });
    let from_ms = granted?.at_ms + SLACK_MS;
    let started_processes = trace.processes().filter(|process| {
        process.database == node.as_str()
            && (from_ms..=result_entry.at_ms).contains(&process.started_ms)
    });
    let count = u32::try_from(started_processes.count()).unwrap_or(u32::MAX);
    // One start is allowed, and `false` grants no extra start for isolation.
    check_effect_count(&format!("a start of {node} by {plan}"), count, 1, false).err()
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::fleet::intent::PermitKind;

    use super::*;
    use crate::rules::fixtures::{all_healthy, answered, granted, permitted, process, valid_trace};

    #[test]
    fn detects_repeated_grant_result_and_permit() {
        let mut trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        trace
            .events
            .push(granted(50, "n2", 1, "update", all_healthy()));
        trace.events.push(answered(51, "n2", 1, "updated"));
        trace
            .events
            .push(permitted(52, "n2", 1, PermitKind::Restart, 1));
        let violations = check(&trace);
        assert!(
            violations
                .iter()
                .any(|violations| violations.contains("was granted"))
        );
        assert!(
            violations
                .iter()
                .any(|violations| violations.contains("twice"))
        );
        assert!(
            violations
                .iter()
                .any(|violations| violations.contains("attempt"))
        );
    }

    #[test]
    fn detects_second_start_in_one_update() {
        let mut trace = valid_trace();
        trace.events.push(process("n2", 3_400, Some(3_450), "new"));
        assert!(check(&trace)[0].contains("a start of n2 by p-1 took effect 2 times"));
    }

    #[test]
    fn detects_second_swap() {
        assert_eq!(check_effect_count("swap", 1, 1, false), Ok(()));
        assert_eq!(check_effect_count("swap", 2, 1, true), Ok(()));
        assert!(check_effect_count("swap", 2, 1, false).is_err());
    }

    #[test]
    fn detects_decreasing_generation() {
        let name: NodeName = "n1".parse().unwrap();
        let mut seen = BTreeMap::new();
        let mut observe = |number| {
            let generation = Generation {
                incarnation: 1,
                number,
            };
            check_generations_increase(&mut seen, [(&name, generation)].into_iter())
        };
        assert_eq!(observe(2), Ok(()));
        assert_eq!(observe(2), Ok(()));
        assert!(observe(1).is_err());
    }
}
