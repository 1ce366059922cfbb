//! Checks the plan's final status, and which nodes it updated in which order.

use std::collections::BTreeSet;

use super::Verdict;
use crate::node_updates::{NodeUpdate, node_updates};
use crate::scenario_result::{ScenarioResult, UpdateOrder};

pub(super) fn status(scenario: &ScenarioResult) -> Verdict {
    let ok = scenario.status == scenario.expected.status;
    let detail = if ok {
        format!("the plan ended as {}", scenario.status)
    } else {
        format!(
            "the plan ended as {}, expected {}",
            scenario.status, scenario.expected.status
        )
    };
    Verdict {
        name: "outcome",
        ok,
        detail,
    }
}

pub(super) fn updated_nodes(scenario: &ScenarioResult) -> Verdict {
    let updated_nodes: BTreeSet<String> = node_updates(&scenario.facts)
        .into_iter()
        .map(|update| update.node)
        .collect();
    let ok = updated_nodes == scenario.expected.updated_nodes;
    let list = |nodes: &BTreeSet<String>| nodes.iter().cloned().collect::<Vec<_>>().join(", ");
    let detail = if ok && updated_nodes.is_empty() {
        "no node was updated".to_owned()
    } else if ok {
        format!("updated {}", list(&updated_nodes))
    } else {
        format!(
            "updated [{}], expected [{}]",
            list(&updated_nodes),
            list(&scenario.expected.updated_nodes)
        )
    };
    Verdict {
        name: "nodes",
        ok,
        detail,
    }
}

/// Checks that no node was updated while it was the leader and, if expected, that the initial
/// leader was updated last.
pub(super) fn order(scenario: &ScenarioResult) -> Verdict {
    let all_updates = node_updates(&scenario.facts);
    // Ignore rollbacks unless there is nothing else. They depend on the node's own state and can
    // happen at any time.
    let updates: Vec<&NodeUpdate> = all_updates
        .iter()
        .filter(|update| !update.is_rollback())
        .collect();
    let updates = if updates.is_empty() {
        all_updates.iter().collect()
    } else {
        updates
    };
    let mut problems: Vec<String> = updates
        .iter()
        .filter(|update| update.is_leader)
        .map(|update| {
            format!(
                "{} was updated while it was the leader (term {})",
                update.node, update.term
            )
        })
        .collect();
    if scenario.expected.order == UpdateOrder::LeaderLast {
        match (&scenario.initial_leader, updates.last()) {
            (Some(leader), Some(last)) => {
                let leader_was_updated = updates.iter().any(|update| update.node == *leader);
                if leader_was_updated && last.node != *leader {
                    problems.push(format!(
                        "the initial leader {leader} was updated before {}",
                        last.node
                    ));
                }
            }
            (None, _) => problems.push("the initial leader is unknown".to_owned()),
            (Some(_), None) => problems.push("no node was updated".to_owned()),
        }
    }
    let ok = problems.is_empty();
    let detail = if ok {
        "followers first, and no node while it was the leader".to_owned()
    } else {
        problems.join("; ")
    };
    Verdict {
        name: "order",
        ok,
        detail,
    }
}
