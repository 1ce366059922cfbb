//! I3: no update is granted while the recorded health samples show another node as unhealthy or
//! unknown.
//!
//! Nodes that are already being updated (they hold a slot) and skipped nodes are exempt. Unhealthy
//! nodes of the same plan do not block each other. An operator can also override the `outsiders`
//! check.

use aegis_updates_core::journal::fact::Fact;

use super::of_facts;
use super::standing::{Standing, seen};
use crate::tape::Tape;

pub fn check(tape: &Tape) -> Vec<String> {
    of_facts(tape, judge)
}

pub fn judge(before: &Standing, _term: u64, fact: &Fact) -> Result<(), String> {
    let Fact::Granted {
        plan,
        node,
        goal,
        evidence,
        ..
    } = fact
    else {
        return Ok(());
    };
    if goal != "update" || before.past_outsiders.contains(plan) {
        return Ok(());
    }
    let is_sick = seen(evidence, node) == Some(false);
    for (name, other) in before.members() {
        let part = other.part.filter(|(of, _)| of == plan);
        let is_skipped = part.is_some_and(|(_, skipped)| skipped);
        if name == node || other.slot.is_some() || is_skipped {
            continue;
        }
        match seen(evidence, name) {
            Some(true) => {}
            Some(false) if is_sick && part.is_some() => {}
            Some(false) => return Err(format!("{node} was taken while {name} was unhealthy")),
            None => return Err(format!("{node} was taken while {name} was unknown")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::base::ids::MemberId;

    use super::super::fabricated::{all_healthy, fact, good, granted, seen};
    use super::*;

    #[test]
    fn a_take_beside_a_sick_or_unknown_node_is_found() {
        for (evidence, word) in [
            (vec![seen("n1", true), seen("n2", true)], "n3 was unknown"),
            (
                vec![seen("n1", true), seen("n2", false), seen("n3", true)],
                "n2 was unhealthy",
            ),
        ] {
            let mut tape = good();
            assert_eq!(check(&tape), Vec::<String>::new());
            tape.lines.push(granted(50, "n1", 9, "update", evidence));
            assert!(check(&tape)[0].contains(word), "{word}");
        }
    }

    #[test]
    fn a_take_beside_an_unknown_node_that_joined_is_found_until_it_is_removed() {
        let mut tape = good();
        let joined = Fact::NodeJoined {
            node: "n4".parse().unwrap(),
            member: MemberId(4),
        };
        let removed = Fact::NodeRemoved {
            node: "n4".parse().unwrap(),
        };
        tape.lines.push(fact(49, 2, joined));
        tape.lines
            .push(granted(50, "n1", 9, "update", all_healthy()));
        assert_eq!(
            check(&tape),
            ["n1 was taken while n4 was unknown (entry 50)"]
        );
        tape.lines.push(fact(51, 2, removed));
        tape.lines
            .push(granted(52, "n1", 10, "update", all_healthy()));
        assert_eq!(check(&tape).len(), 1);
    }
}
