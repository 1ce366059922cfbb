//! I8: no step takes effect twice.
//!
//! A node's generation (a counter that increases with each instruction from the leader) and its
//! permit attempts only increase, and each generation has one result. Without faults, an update to
//! a working release starts the database only once.

use std::collections::BTreeMap;

use aegis_updates_core::base::ids::{Generation, NodeName};
use aegis_updates_core::journal::fact::Fact;

use super::of_facts;
use super::standing::Standing;
use crate::tape::{Tape, Written};

/// The tolerated skew between the journal's clock and the observer's.
const SLACK_MS: u64 = 200;

pub fn check(tape: &Tape) -> Vec<String> {
    let mut found = of_facts(tape, judge);
    found.extend(tape.all_facts().filter_map(|written| starts(tape, written)));
    found
}

pub fn judge(before: &Standing, _term: u64, fact: &Fact) -> Result<(), String> {
    match fact {
        Fact::Granted {
            node, generation, ..
        } => match before.nodes.get(node).map(|node| node.newest) {
            Some(newest) if newest >= *generation => {
                Err(format!("{node} was taken as {generation} after {newest}"))
            }
            _ => Ok(()),
        },
        Fact::Permitted {
            node,
            generation,
            kind,
            attempt,
        } => {
            let known = before.nodes.get(node);
            let known = known.filter(|node| node.newest == *generation);
            match known.and_then(|node| node.attempts.get(kind)) {
                Some(newest) if newest >= attempt => Err(format!(
                    "{node} got the {kind:?} permit of {generation} as attempt {attempt} after attempt {newest}"
                )),
                _ => Ok(()),
            }
        }
        Fact::Answered {
            node, generation, ..
        } => {
            let known = before.nodes.get(node);
            if known.is_some_and(|node| node.newest == *generation && node.answered) {
                return Err(format!("{node} reported a result for {generation} twice"));
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Checks that no node's generation is lower than the one in `seen`, and updates `seen`.
pub fn grow<'a>(
    seen: &mut BTreeMap<NodeName, Generation>,
    nodes: impl Iterator<Item = (&'a NodeName, Generation)>,
) -> Result<(), String> {
    let mut fallen = Ok(());
    for (name, generation) in nodes {
        let known = seen.entry(name.clone()).or_default();
        if generation < *known {
            fallen = Err(format!(
                "the generation of {name} decreased from {known} to {generation}"
            ));
        }
        *known = generation;
    }
    fallen
}

/// Checks that an action took effect at most `allowed` times in one generation. An isolated host is
/// allowed one more, because it may restore its database on its own.
pub fn once(what: &str, times: u32, allowed: u32, alone: bool) -> Result<(), String> {
    if times <= allowed + u32::from(alone) {
        return Ok(());
    }
    Err(format!(
        "{what} was done {times} times with effect for one generation"
    ))
}

/// Checks that at most one process started between the grant of an update and the host's `updated`
/// result.
fn starts(tape: &Tape, answered: &Written) -> Option<String> {
    let Fact::Answered {
        plan,
        node,
        generation,
        answer,
        ..
    } = &answered.fact
    else {
        return None;
    };
    let plan = plan.to_string();
    let sound = tape.plans().any(|of| of.id == plan && of.sound);
    let hurt = tape
        .faults()
        .any(|fault| fault.databases.contains(node.as_str()) || fault.may_fail_plan);
    if answer != "updated" || !sound || hurt {
        return None;
    }
    let granted = tape.facts().find(|written| {
        matches!(&written.fact, Fact::Granted { node: of, generation: number, .. } if (of, number) == (node, generation))
    });
    let from_ms = granted?.at_ms + SLACK_MS;
    let within = tape.processes().filter(|process| {
        process.database == node.as_str()
            && (from_ms..=answered.at_ms).contains(&process.started_ms)
    });
    let count = u32::try_from(within.count()).unwrap_or(u32::MAX);
    once(&format!("a start of {node} by {plan}"), count, 1, false).err()
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::fleet::intent::PermitKind;

    use super::super::fabricated::{all_healthy, answered, good, granted, permitted, process};
    use super::*;

    #[test]
    fn a_generation_used_or_answered_twice_is_found() {
        let mut tape = good();
        assert_eq!(check(&tape), Vec::<String>::new());
        tape.lines
            .push(granted(50, "n2", 1, "update", all_healthy()));
        tape.lines.push(answered(51, "n2", 1, "updated"));
        tape.lines
            .push(permitted(52, "n2", 1, PermitKind::Restart, 1));
        let found = check(&tape);
        assert!(found.iter().any(|found| found.contains("was taken as")));
        assert!(found.iter().any(|found| found.contains("twice")));
        assert!(found.iter().any(|found| found.contains("attempt")));
    }

    #[test]
    fn a_second_start_for_one_update_is_found() {
        let mut tape = good();
        tape.lines.push(process("n2", 3_400, Some(3_450), "new"));
        assert!(check(&tape)[0].contains("a start of n2 by p-1 was done 2 times"));
    }

    #[test]
    fn a_second_swap_is_found() {
        assert_eq!(once("swap", 1, 1, false), Ok(()));
        assert_eq!(once("swap", 2, 1, true), Ok(()));
        assert!(once("swap", 2, 1, false).is_err());
    }

    #[test]
    fn a_generation_that_falls_is_found() {
        let name: NodeName = "n1".parse().unwrap();
        let mut seen = BTreeMap::new();
        let mut now = |number| {
            let generation = Generation {
                incarnation: 1,
                number,
            };
            grow(&mut seen, [(&name, generation)].into_iter())
        };
        assert_eq!(now(2), Ok(()));
        assert_eq!(now(2), Ok(()));
        assert!(now(1).is_err());
    }
}
