//! I1: enough databases stay available.
//!
//! The health samples recorded in a grant (the decision to disrupt a node) must show at least
//! `min_available` other healthy databases. Each granted node holds a slot, and nodes that were
//! healthy when granted may hold at most `max_unavailable` slots.

use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::fleet::intent::Evidence;
use aegis_updates_core::journal::fact::Fact;

use super::of_facts;
use super::standing::{Standing, seen};
use crate::tape::Tape;

pub fn check(tape: &Tape) -> Vec<String> {
    of_facts(tape, judge)
}

pub fn judge(before: &Standing, _term: u64, fact: &Fact) -> Result<(), String> {
    let Fact::Granted {
        node,
        goal,
        first,
        evidence,
        ..
    } = fact
    else {
        return Ok(());
    };
    let own = evidence.iter().find(|seen| seen.node == *node);
    let own = own.map(|own| own.healthy);
    let held = before.nodes.get(node).and_then(|node| node.slot);
    let serves = held.unwrap_or(own == Some(true));
    let others = before
        .members()
        .filter(|(name, other)| *name != node && other.slot == Some(true));
    let slots = others.count() + usize::from(serves);
    let allowed = before.strategy.max_unavailable as usize;
    if slots > allowed {
        return Err(format!(
            "{slots} slots are held by nodes that were serving, but the limit is {allowed}"
        ));
    }
    // Rolling back an unhealthy node does not require other nodes to be healthy.
    if goal == "update" || (*first && own != Some(false)) {
        return enough_stay(before, node, evidence);
    }
    Ok(())
}

/// Checks that enough databases other than `node` are healthy and hold no slot.
pub fn enough_stay(
    before: &Standing,
    node: &NodeName,
    evidence: &[Evidence],
) -> Result<(), String> {
    let others = before.members().filter(|(name, other)| {
        *name != node && other.slot.is_none() && seen(evidence, name) == Some(true)
    });
    let (healthy, needed) = (others.count(), before.healthy_min());
    if healthy >= needed {
        return Ok(());
    }
    Err(format!(
        "{node} was granted with {healthy} healthy others, but {needed} are required"
    ))
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::base::ids::MemberId;

    use super::super::fabricated::{all_healthy, fact, good, granted, seen};
    use super::*;

    #[test]
    fn a_take_that_leaves_too_few_is_found() {
        let mut tape = good();
        assert_eq!(check(&tape), Vec::<String>::new());
        let evidence = vec![seen("n1", true), seen("n2", false), seen("n3", false)];
        tape.lines.push(granted(50, "n1", 9, "update", evidence));
        assert!(check(&tape)[0].contains("healthy others"));
    }

    #[test]
    fn two_slots_of_nodes_that_served_are_found() {
        let mut tape = good();
        let all = || vec![seen("n1", true), seen("n2", true), seen("n3", true)];
        tape.lines.push(granted(50, "n1", 9, "update", all()));
        assert_eq!(check(&tape), Vec::<String>::new());
        tape.lines.push(granted(51, "n2", 9, "update", all()));
        assert!(check(&tape).iter().any(|found| found.contains("slots")));
    }

    #[test]
    fn what_is_enough_follows_the_members() {
        let with = |change: Fact, evidence| {
            let mut tape = good();
            tape.lines.push(fact(49, 2, change));
            tape.lines.push(granted(50, "n1", 9, "update", evidence));
            check(&tape)
        };
        let joined = Fact::NodeJoined {
            node: "n4".parse().unwrap(),
            member: MemberId(4),
        };
        // With four members, three must stay healthy.
        assert_eq!(with(joined, all_healthy()).len(), 1);
        let removed = || Fact::NodeRemoved {
            node: "n3".parse().unwrap(),
        };
        let both = vec![seen("n1", true), seen("n2", true)];
        assert_eq!(with(removed(), both), Vec::<String>::new());
        let one = vec![seen("n1", true), seen("n2", false)];
        assert_eq!(with(removed(), one).len(), 1);
    }

    #[test]
    fn a_removed_node_holds_no_slot() {
        let mut tape = good();
        tape.lines
            .push(granted(50, "n3", 9, "update", all_healthy()));
        let removed = Fact::NodeRemoved {
            node: "n3".parse().unwrap(),
        };
        tape.lines.push(fact(51, 2, removed));
        let both = vec![seen("n1", true), seen("n2", true)];
        tape.lines.push(granted(52, "n1", 9, "update", both));
        assert_eq!(check(&tape), Vec::<String>::new());
    }
}
