//! I4: the leader's node is not disrupted while it leads.
//!
//! It gets no new slot (the right to be down for an update) unless it is the only voter or a failed
//! leadership transfer is recorded in that term. A drain permit is accepted only in the term of its
//! grant.

use aegis_updates_core::fleet::intent::PermitKind;
use aegis_updates_core::journal::fact::Fact;

use super::of_facts;
use super::standing::Standing;
use crate::tape::Tape;

pub fn check(tape: &Tape) -> Vec<String> {
    of_facts(tape, judge)
}

pub fn judge(before: &Standing, term: u64, fact: &Fact) -> Result<(), String> {
    match fact {
        Fact::Granted {
            node,
            leader,
            first: true,
            ..
        } => {
            let member = before.nodes.get(node).and_then(|node| node.member);
            let excused = before.handoff_failed_in == Some(term)
                || before.voters.is_some_and(|voters| voters <= 1);
            if member == Some(*leader) && !excused {
                return Err(format!("{node} led term {term} and was taken first"));
            }
            Ok(())
        }
        Fact::Permitted {
            node,
            generation,
            kind: PermitKind::Drain,
            ..
        } => {
            let granted = before.nodes.get(node).and_then(|node| node.granted);
            if granted != Some((*generation, term)) {
                return Err(format!(
                    "the drain of {node} began in term {term}, but its grant (generation, term) is {granted:?}"
                ));
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::fabricated::{all_healthy, good, granted, permitted, taken_by};
    use super::*;

    #[test]
    fn the_leaders_own_node_taken_first_is_found() {
        let mut tape = good();
        assert_eq!(check(&tape), Vec::<String>::new());
        tape.lines
            .push(taken_by(1, granted(50, "n1", 9, "update", all_healthy())));
        assert!(check(&tape)[0].contains("taken first"));
    }

    #[test]
    fn a_first_begin_in_another_term_is_found() {
        let mut tape = good();
        tape.lines
            .push(permitted(60, "n2", 99, PermitKind::Drain, 1));
        assert!(check(&tape)[0].contains("began in term"));
    }
}
