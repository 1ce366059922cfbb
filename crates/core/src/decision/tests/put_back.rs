//! Tests that a node whose work is no longer wanted is reverted before anything else is decided.

use super::table::{PLAN, Table, name};
use crate::base::ids::NodeName;
use crate::state_machine::commands::{Command, PausePlan, RevertNode, SkipNode};

fn put_back(table: &Table) -> Option<NodeName> {
    match table.decide().proposal {
        Some(Command::RevertNode(RevertNode { node, .. })) => Some(node),
        _ => None,
    }
}

#[test]
fn a_node_that_is_skipped_while_it_goes_back_is_put_back() {
    let mut table = Table::of(3);
    table.update([1, 2]);
    table.turn();
    let Some(Command::Grant(grant)) = table.decide().proposal else {
        panic!("expected a rollback grant");
    };
    let node = grant.node.clone();
    table.commit(Command::Grant(grant));
    assert_eq!(put_back(&table), None);
    table.commit(Command::SkipNode(SkipNode {
        plan: PLAN,
        node: node.clone(),
    }));
    assert_eq!(put_back(&table), Some(node));
}

#[test]
fn a_node_before_its_boundary_is_put_back_when_its_plan_pauses_or_skips_it() {
    let granted = || {
        let mut table = Table::of(3);
        let granted = table.decide().proposal.expect("a grant");
        table.commit(granted);
        assert_eq!(put_back(&table), None);
        table
    };
    let mut paused = granted();
    paused.commit(Command::PausePlan(PausePlan { plan: PLAN }));
    assert_eq!(put_back(&paused), Some(name(2)));
    let mut skipped = granted();
    skipped.commit(Command::SkipNode(SkipNode {
        plan: PLAN,
        node: name(2),
    }));
    assert_eq!(put_back(&skipped), Some(name(2)));
}
