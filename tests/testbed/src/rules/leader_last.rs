//! Checks invariant I4 on a trace: the leader's node is not disrupted while it leads.
//!
//! A grant is the leader's decision to update a node, and has `first` set if it gives the node a
//! new slot. The leader's own node gets no new slot unless it is the only voter, or a failed
//! leadership transfer (handoff) is recorded in that term.
//!
//! A drain permit, the host's committed request to take its node out of rotation, is accepted only
//! in the term of its grant. Otherwise the node could have become the leader in between.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::fleet::intent::PermitKind;

use super::check_facts;
use super::journal_state::JournalState;
use crate::trace::Trace;

pub fn check(trace: &Trace) -> Vec<String> {
    check_facts(trace, check_fact)
}

/// Checks one journal fact against the state before it.
pub fn check_fact(before: &JournalState, term: u64, fact: &Fact) -> Result<(), String> {
    match fact {
        Fact::Granted {
            node,
            leader,
            first: true,
            ..
        } => {
            let member = before.nodes.get(node).and_then(|node| node.member);
            let exempt = before.handoff_failed_in == Some(term)
                || before.voters.is_some_and(|voters| voters <= 1);
            if member == Some(*leader) && !exempt {
                return Err(format!("{node} got a slot while leading term {term}"));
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
                    "the drain of {node} started in term {term}, but its grant (generation, term) is {granted:?}"
                ));
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{all_healthy, granted, permitted, valid_trace, with_leader};

    #[test]
    fn detects_grant_to_leader() {
        let mut trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        trace.events.push(with_leader(
            1,
            granted(50, "n1", 9, "update", all_healthy()),
        ));
        assert!(check(&trace)[0].contains("while leading"));
    }

    #[test]
    fn detects_drain_permit_in_another_term() {
        let mut trace = valid_trace();
        trace
            .events
            .push(permitted(60, "n2", 1, PermitKind::Drain, 1));
        assert!(check(&trace)[0].contains("started in term"));
    }
}
