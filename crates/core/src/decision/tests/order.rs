//! Tests of node order, leadership transfer and grant renewal. Unhealthy nodes go first, then
//! followers, and the leader's node goes last after a transfer.

use super::table::{Table, name};
use crate::base::ids::MemberId;
use crate::base::limits::GRANT_AGE_MAX;
use crate::fleet::intent::{Permit, PermitKind};
use crate::fleet::node::Answered;
use crate::fleet::observation::Answer;
use crate::plans::progress::Status;
use crate::plans::strategy::Order;
use crate::state_machine::commands::{Command, FailHandoff};

#[test]
fn followers_by_name_then_leadership_moves_before_its_node_is_taken() {
    let mut table = Table::of(3);
    assert_eq!(table.granted().as_deref(), Some("n2"));
    table.update([2]);
    assert_eq!(table.granted().as_deref(), Some("n3"));
    table.update([3]);
    let decision = table.decide();
    assert_eq!(
        (decision.proposal, decision.handoff),
        (None, Some(MemberId(2)))
    );
}

#[test]
fn an_unhealthy_follower_goes_first_and_outranks_its_zone() {
    let mut table = Table::of(5);
    table.plan().strategy.order = Order::Zone;
    for (number, zone) in [(1, "b"), (2, "b"), (3, "a"), (4, "b"), (5, "c")] {
        table.node(number).zone = Some(zone.to_owned());
    }
    assert_eq!(table.granted().as_deref(), Some("n3"));
    table.sicken(5, 0);
    assert_eq!(table.granted().as_deref(), Some("n5"));
}

#[test]
fn a_zone_waits_until_the_one_before_is_done_the_leaders_node_included() {
    let mut table = Table::of(3);
    table.plan().strategy.order = Order::Zone;
    for (number, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        table.node(number).zone = Some(zone.to_owned());
    }
    table.update([2]);
    assert_eq!(table.decide().handoff, Some(MemberId(2)));
    table.progress(1).status = Status::Updating { step: None };
    table.give_slot(1);
    let waits = table.waits();
    assert_eq!(waits.first().map(String::as_str), Some("host_working"));
    assert!(
        waits.contains(&"gate_previous_wave".to_owned()),
        "{waits:?}"
    );
}

#[test]
fn leadership_goes_to_a_voter_that_is_caught_up_and_done_and_holds_no_slot() {
    let last = || {
        let mut table = Table::of(5);
        table.update([2, 3, 4, 5]);
        table
    };
    let mut table = last();
    table.lag(2);
    assert_eq!(table.decide().handoff, Some(MemberId(3)));
    // An unhealthy leader's node goes first, so some voters are not updated yet.
    let mut table = Table::of(5);
    table.update([3]);
    table.sicken(1, 0);
    assert_eq!(table.decide().handoff, Some(MemberId(3)));
    let mut table = last();
    table.plan().strategy.max_unavailable = 2;
    table.give_slot(2);
    assert_eq!(table.decide().handoff, Some(MemberId(3)));
}

#[test]
fn with_nobody_to_lead_that_is_recorded_and_then_the_leaders_node_is_taken() {
    let mut table = Table::of(3);
    table.update([2, 3]);
    for number in [2, 3] {
        table.plan().strategy.max_unavailable = 3;
        table.plan().strategy.min_available = Some(0);
        table.give_slot(number);
    }
    table.state.head.membership.voters.remove(&MemberId(3));
    let recorded = Command::FailHandoff(FailHandoff {
        target: None,
        reason: "no other voter is caught up and free".to_owned(),
    });
    assert_eq!(table.decide().proposal, Some(recorded));
    let mut table = Table::of(3);
    table.update([2, 3]);
    table.state.head.term.handoff_failed = true;
    assert_eq!(table.granted().as_deref(), Some("n1"));
    let mut alone = Table::of(3);
    alone.update([2, 3]);
    alone
        .state
        .head
        .membership
        .voters
        .retain(|member| *member == MemberId(1));
    assert_eq!(alone.granted().as_deref(), Some("n1"));
}

#[test]
fn back_goes_the_unhealthy_node_then_the_most_recently_changed_and_the_leaders_last() {
    let mut table = Table::of(5);
    table.update([1, 2, 3, 4]);
    table.turn();
    for (number, changed) in [(1, 400), (2, 100), (3, 300), (4, 200)] {
        table.progress(number).since_run_ms = changed;
    }
    assert_eq!(table.granted().as_deref(), Some("n3"));
    table.sicken(2, 0);
    assert_eq!(table.granted().as_deref(), Some("n2"));
    let mut table = Table::of(3);
    table.update([1]);
    table.turn();
    assert!(table.decide().handoff.is_some());
}

#[test]
fn a_node_that_never_began_is_not_taken_back() {
    let mut table = Table::of(3);
    table.update([2, 3]);
    table.progress(3).permitted = false;
    table.turn();
    assert_eq!(table.granted().as_deref(), Some("n2"));
    table.progress(2).status = Status::RolledBack;
    assert_eq!(table.decide().proposal, None::<Command>);
    assert!(table.state.nodes.contains_key(&name(3)));
}

#[test]
fn a_take_that_can_no_longer_be_begun_is_made_again_when_its_host_is_heard() {
    let granted = |age_ms: u64| {
        let mut table = Table::of(3);
        let grant = table.decide().proposal.expect("a grant");
        table.commit(grant);
        table.state.head.clock.run_ms += age_ms;
        table
    };
    let (fresh, old) = (GRANT_AGE_MAX.0, GRANT_AGE_MAX.0 + 1);
    assert_eq!(granted(fresh).granted(), None);
    assert_eq!(granted(old).granted().as_deref(), Some("n2"));
    let mut next_term = granted(0);
    next_term.view.term += 1;
    next_term.state.head.term.number += 1;
    assert_eq!(next_term.granted().as_deref(), Some("n2"));
    let mut silent = granted(old);
    silent.silence(2, 1);
    assert_eq!(silent.granted(), None);
    let mut shut = granted(old);
    shut.sicken(3, 0);
    assert_eq!(shut.granted(), None);
    let mut permitted = granted(old);
    let generation = permitted.node(2).generation;
    permitted.node(2).open = vec![Permit {
        generation,
        kind: PermitKind::Drain,
        attempt: 1,
    }];
    assert_eq!(permitted.granted(), None);
    let mut answered = granted(old);
    answered.node(2).answered = Some(Answered {
        answer: Answer::Reverted,
        acted: false,
    });
    assert_eq!(answered.granted(), None);
}

#[test]
fn a_turned_plan_waits_for_an_update_before_its_boundary_and_takes_back_one_past_it() {
    let at_work = |kind| {
        let mut table = Table::of(3);
        let grant = table.decide().proposal.expect("a grant");
        table.commit(grant);
        let generation = table.node(2).generation;
        table.node(2).open = vec![Permit {
            generation,
            kind,
            attempt: 1,
        }];
        table.progress(2).permitted = true;
        table.turn();
        table
    };
    assert_eq!(
        at_work(PermitKind::Restart).granted().as_deref(),
        Some("n2")
    );
    let reverted = at_work(PermitKind::Drain).decide().proposal;
    assert!(matches!(reverted, Some(Command::RevertNode(_))));
}

#[test]
fn a_released_node_is_taken_again_once_its_host_is_heard() {
    for (is_heard, granted) in [(false, None), (true, Some("n2"))] {
        let mut table = Table::of(3);
        table.progress(2).status = Status::Updating { step: None };
        if !is_heard {
            table.silence(2, 1_000);
        }
        assert_eq!(table.granted().as_deref(), granted);
    }
}
