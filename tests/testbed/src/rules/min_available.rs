//! Checks invariant I1 on a trace: enough databases stay available.
//!
//! A grant is the leader's decision to update or roll back a node. The health samples recorded in
//! it (`evidence`) must show at least `min_available` other healthy databases. A node's first grant
//! gives it a slot, the right to be down. Nodes that were healthy at that moment may hold at most
//! `max_unavailable` slots.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::intent::Evidence;

use super::check_facts;
use super::journal_state::{JournalState, sampled_health};
use crate::trace::Trace;

pub fn check(trace: &Trace) -> Vec<String> {
    check_facts(trace, check_fact)
}

/// Checks one journal fact against the state before it.
pub fn check_fact(before: &JournalState, _term: u64, fact: &Fact) -> Result<(), String> {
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
    let own_health = evidence.iter().find(|sample| sample.node == *node);
    let own_health = own_health.map(|own_health| own_health.healthy);
    // An existing slot records whether the node was healthy when it got the slot.
    let existing_slot = before.nodes.get(node).and_then(|node| node.slot);
    let was_serving = existing_slot.unwrap_or(own_health == Some(true));
    let others = before
        .members()
        .filter(|(name, other)| *name != node && other.slot == Some(true));
    let slots = others.count() + usize::from(was_serving);
    let allowed = before.strategy.max_unavailable as usize;
    if slots > allowed {
        return Err(format!(
            "{slots} slots are held by nodes that were serving, but the limit is {allowed}"
        ));
    }
    // A rollback needs healthy others only if it takes a new slot for a node that is not known to
    // be unhealthy.
    if goal == "update" || (*first && own_health != Some(false)) {
        return check_min_available(before, node, evidence);
    }
    Ok(())
}

/// Checks that enough databases other than `node` are healthy and hold no slot.
pub fn check_min_available(
    before: &JournalState,
    node: &NodeName,
    evidence: &[Evidence],
) -> Result<(), String> {
    let others = before.members().filter(|(name, other)| {
        *name != node && other.slot.is_none() && sampled_health(evidence, name) == Some(true)
    });
    let (healthy, needed) = (others.count(), before.healthy_min());
    if healthy >= needed {
        return Ok(());
    }
    Err(format!(
        "{node} was granted with {healthy} other healthy nodes, but {needed} are required"
    ))
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::ids::MemberId;

    use super::*;
    use crate::rules::fixtures::{all_healthy, fact, granted, health_sample, valid_trace};

    #[test]
    fn detects_grant_with_too_few_healthy_nodes() {
        let mut trace = valid_trace();
        assert_eq!(check(&trace), Vec::<String>::new());
        let evidence = vec![
            health_sample("n1", true),
            health_sample("n2", false),
            health_sample("n3", false),
        ];
        trace.events.push(granted(50, "n1", 9, "update", evidence));
        assert!(check(&trace)[0].contains("other healthy"));
    }

    #[test]
    fn detects_too_many_slots() {
        let mut trace = valid_trace();
        let healthy_samples = || {
            vec![
                health_sample("n1", true),
                health_sample("n2", true),
                health_sample("n3", true),
            ]
        };
        trace
            .events
            .push(granted(50, "n1", 9, "update", healthy_samples()));
        assert_eq!(check(&trace), Vec::<String>::new());
        trace
            .events
            .push(granted(51, "n2", 9, "update", healthy_samples()));
        assert!(
            check(&trace)
                .iter()
                .any(|violation| violation.contains("slots"))
        );
    }

    #[test]
    fn minimum_follows_membership_changes() {
        let check_after_change = |change: Fact, evidence| {
            let mut trace = valid_trace();
            trace.events.push(fact(49, 2, change));
            trace.events.push(granted(50, "n1", 9, "update", evidence));
            check(&trace)
        };
        let joined = Fact::NodeJoined {
            node: "n4".parse().unwrap(),
            member: MemberId(4),
        };
        // With four members, three must stay healthy.
        assert_eq!(check_after_change(joined, all_healthy()).len(), 1);
        let removed = || Fact::NodeRemoved {
            node: "n3".parse().unwrap(),
        };
        let both = vec![health_sample("n1", true), health_sample("n2", true)];
        assert_eq!(check_after_change(removed(), both), Vec::<String>::new());
        let one = vec![health_sample("n1", true), health_sample("n2", false)];
        assert_eq!(check_after_change(removed(), one).len(), 1);
    }

    #[test]
    fn removed_node_holds_no_slot() {
        let mut trace = valid_trace();
        trace
            .events
            .push(granted(50, "n3", 9, "update", all_healthy()));
        let removed = Fact::NodeRemoved {
            node: "n3".parse().unwrap(),
        };
        trace.events.push(fact(51, 2, removed));
        let both = vec![health_sample("n1", true), health_sample("n2", true)];
        trace.events.push(granted(52, "n1", 9, "update", both));
        assert_eq!(check(&trace), Vec::<String>::new());
    }
}
