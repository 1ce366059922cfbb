//! Tests that a node whose work is no longer wanted is reverted before anything else is decided.
//!
//! It is possible only before the commit point, at which the leader permits the node's restart.

use aegis_updates_model::base::ids::NodeName;

use super::fixture::{Fixture, PLAN, name};
use crate::state_machine::commands::{Command, PausePlan, RevertNode, SkipNode};

fn reverted_node(fixture: &Fixture) -> Option<NodeName> {
    match fixture.decide().proposal {
        Some(Command::RevertNode(RevertNode { node, .. })) => Some(node),
        _ => None,
    }
}

#[test]
fn node_skipped_during_rollback_is_reverted() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([1, 2]);
    fixture.begin_rollback();
    let Some(Command::Grant(grant)) = fixture.decide().proposal else {
        panic!("expected a rollback grant");
    };
    let node = grant.node.clone();
    fixture.commit(Command::Grant(grant));
    assert_eq!(reverted_node(&fixture), None);
    fixture.commit(Command::SkipNode(SkipNode {
        plan: PLAN,
        node: node.clone(),
    }));
    assert_eq!(reverted_node(&fixture), Some(node));
}

#[test]
fn pause_or_skip_reverts_node_before_commit_point() {
    let granted = || {
        let mut fixture = Fixture::with_nodes(3);
        let granted = fixture.decide().proposal.expect("a grant");
        fixture.commit(granted);
        assert_eq!(reverted_node(&fixture), None);
        fixture
    };
    let mut paused = granted();
    paused.commit(Command::PausePlan(PausePlan { plan: PLAN }));
    assert_eq!(reverted_node(&paused), Some(name(2)));
    let mut skipped = granted();
    skipped.commit(Command::SkipNode(SkipNode {
        plan: PLAN,
        node: name(2),
    }));
    assert_eq!(reverted_node(&skipped), Some(name(2)));
}
