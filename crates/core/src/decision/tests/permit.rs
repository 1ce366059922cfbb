//! Tests of the checks that the leader repeats when a host requests a permit for a disruptive step.

use super::table::{Table, name};
use crate::base::limits::CACHE_BARRIER_MAX;
use crate::decision::permit::{cache_barrier, may};
use crate::fleet::intent::{Permit, PermitKind};
use crate::fleet::view::Heard;
use crate::plans::gates::Gate;
use crate::plans::progress::{Status, Step};
use crate::state_machine::refusal::Refusal;

/// Checks a drain permit for the node's newest generation.
fn asked(table: &Table, number: u64) -> Result<(), Refusal> {
    let name = name(number);
    let permit = Permit {
        generation: table.state.node(&name).expect("a node").generation,
        kind: PermitKind::Drain,
        attempt: 1,
    };
    may(&table.state, &table.view, &name, &permit)
}

fn shut(table: &Table, number: u64) -> Option<Gate> {
    match asked(table, number) {
        Err(Refusal::GateShut { blocked }) => Some(blocked.gate),
        _ => None,
    }
}

/// Commits the next proposal, and asserts that it is a grant for this node.
fn granted(mut table: Table, number: u64) -> Table {
    let proposed = table.decide().proposal.expect("a grant");
    table.commit(proposed);
    let name = name(number);
    let node = table.state.node(&name).expect("a node");
    assert!(node.intent.is_some(), "node {number} got no grant");
    table
}

#[test]
fn a_begin_is_appended_by_the_leader_of_an_open_term_only() {
    let table = || granted(Table::of(3), 2);
    assert_eq!(asked(&table(), 2), Ok(()));
    let mut follower = table();
    follower.view.leads = false;
    let mut later = table();
    later.view.term += 1;
    let mut unopened = table();
    unopened.state.head.term.opened = false;
    for table in [follower, later, unopened] {
        assert_eq!(asked(&table, 2), Err(Refusal::NotTheLeader));
    }
}

#[test]
fn the_begin_of_an_update_asks_quorum_voters_and_databases_again() {
    let table = || granted(Table::of(3), 2);
    let mut unheard = table();
    unheard.view.quorum_ack_age = None;
    assert_eq!(shut(&unheard, 2), Some(Gate::Quorum));
    let mut behind = table();
    behind.lag(3);
    assert_eq!(shut(&behind, 2), Some(Gate::Members));
    let mut sick = table();
    sick.sicken(3, 0);
    assert_eq!(shut(&sick, 2), Some(Gate::Databases));
}

#[test]
fn the_begin_of_a_rollback_asks_for_databases_unless_its_node_is_unhealthy() {
    let mut table = Table::of(3);
    table.update([2]);
    table.turn();
    let mut table = granted(table, 2);
    assert_eq!(asked(&table, 2), Ok(()));
    table.sicken(3, 0);
    assert_eq!(shut(&table, 2), Some(Gate::Databases));
    table.sicken(2, 0);
    assert_eq!(asked(&table, 2), Ok(()));
    table.view.quorum_ack_age = None;
    assert_eq!(shut(&table, 2), Some(Gate::Quorum));
}

#[test]
fn a_stop_waits_for_members_behind_an_invalidation_but_not_for_ever() {
    let behind = || {
        let mut table = granted(Table::of(3), 2);
        table.view.hosts.get_mut(&name(3)).unwrap().applied = Some(6);
        table
    };
    let waits =
        |table: &Table, owed| cache_barrier(&table.state, &table.view, &name(2), owed).is_err();
    assert!(waits(&behind(), 7) && !waits(&behind(), 6));
    let mut silent = behind();
    silent.view.hosts.get_mut(&name(3)).unwrap().heard = Heard::Unknown;
    assert!(!waits(&silent, 7));
    let mut late = behind();
    late.state.head.clock.run_ms += CACHE_BARRIER_MAX.0 + 1;
    assert!(
        waits(&late, 7),
        "time spent draining must not count against the barrier's timeout"
    );
    let step = Some(Step::Swapping);
    late.plan().nodes.get_mut(&name(2)).unwrap().status = Status::Updating { step };
    assert!(!waits(&late, 7));
}
