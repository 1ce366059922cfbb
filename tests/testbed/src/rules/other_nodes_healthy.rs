//! Checks invariant I3 on a trace: no update is granted while another node is unhealthy or its
//! health is unknown. A grant is the leader's decision to update a node, and records the health
//! samples that it is based on (`evidence`).
//!
//! Nodes that are already being updated (they hold a slot) and skipped nodes are exempt. Unhealthy
//! nodes of the same plan do not block each other. An operator can also override this safety check,
//! which is named `outsiders`.

use aegis_updates_cluster::journal::fact::Fact;

use super::check_facts;
use super::journal_state::{JournalState, sampled_health};
use crate::trace::Trace;

pub fn check(trace: &Trace) -> Vec<String> {
    check_facts(trace, check_fact)
}

/// Checks one journal fact against the state before it.
pub fn check_fact(before: &JournalState, _term: u64, fact: &Fact) -> Result<(), String> {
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
    if goal != "update" || before.outsiders_overridden.contains(plan) {
        return Ok(());
    }
    let is_unhealthy = sampled_health(evidence, node) == Some(false);
    for (name, other) in before.members() {
        let membership = other
            .plan_membership
            .filter(|(other_plan, _)| other_plan == plan);
        let is_skipped = membership.is_some_and(|(_, skipped)| skipped);
        if name == node || other.slot.is_some() || is_skipped {
            continue;
        }
        match sampled_health(evidence, name) {
            Some(true) => {}
            // Two unhealthy nodes of the same plan do not block each other.
            Some(false) if is_unhealthy && membership.is_some() => {}
            Some(false) => return Err(format!("{node} was granted while {name} was unhealthy")),
            None => return Err(format!("{node} was granted while {name} was unknown")),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::ids::MemberId;

    use super::*;
    use crate::rules::fixtures::{all_healthy, fact, granted, health_sample, valid_trace};

    #[test]
    fn detects_grant_with_unhealthy_or_unknown_node() {
        for (evidence, message) in [
            (
                vec![health_sample("n1", true), health_sample("n2", true)],
                "n3 was unknown",
            ),
            (
                vec![
                    health_sample("n1", true),
                    health_sample("n2", false),
                    health_sample("n3", true),
                ],
                "n2 was unhealthy",
            ),
        ] {
            let mut trace = valid_trace();
            assert_eq!(check(&trace), Vec::<String>::new());
            trace.events.push(granted(50, "n1", 9, "update", evidence));
            assert!(check(&trace)[0].contains(message), "{message}");
        }
    }

    #[test]
    fn unknown_new_member_blocks_grants_until_removed() {
        let mut trace = valid_trace();
        let joined = Fact::NodeJoined {
            node: "n4".parse().unwrap(),
            member: MemberId(4),
        };
        let removed = Fact::NodeRemoved {
            node: "n4".parse().unwrap(),
        };
        trace.events.push(fact(49, 2, joined));
        trace
            .events
            .push(granted(50, "n1", 9, "update", all_healthy()));
        assert_eq!(
            check(&trace),
            ["n1 was granted while n4 was unknown (entry 50)"]
        );
        trace.events.push(fact(51, 2, removed));
        trace
            .events
            .push(granted(52, "n1", 10, "update", all_healthy()));
        assert_eq!(check(&trace).len(), 1);
    }
}
