//! Tests of node order, leadership transfer and grant renewal. Unhealthy nodes go first, then
//! followers, and the leader's node goes last after a transfer.
//!
//! In the fixture, node 2 is named `n2`, and `n1` is the leader. Before its restart permit a node
//! is reverted, and after it rolled back.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::GRANT_AGE_MAX;
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::node::ReportedResult;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::strategy::Order;

use super::fixture::{Fixture, name};
use crate::state_machine::commands::{Command, RecordHandoffFailure};

#[test]
fn followers_update_by_name_then_leadership_transfers() {
    let mut fixture = Fixture::with_nodes(3);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    fixture.mark_updated([2]);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n3"));
    fixture.mark_updated([3]);
    let decision = fixture.decide();
    assert_eq!(
        (decision.proposal, decision.handoff),
        (None, Some(MemberId(2)))
    );
}

#[test]
fn an_unhealthy_follower_goes_first_and_outranks_its_zone() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.plan().strategy.order = Order::Zone;
    for (number, zone) in [(1, "b"), (2, "b"), (3, "a"), (4, "b"), (5, "c")] {
        fixture.node(number).zone = Some(zone.to_owned());
    }
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n3"));
    fixture.set_unhealthy(5, 0);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n5"));
}

#[test]
fn zone_waits_for_previous_zone_including_leader() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().strategy.order = Order::Zone;
    for (number, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        fixture.node(number).zone = Some(zone.to_owned());
    }
    fixture.mark_updated([2]);
    assert_eq!(fixture.decide().handoff, Some(MemberId(2)));
    // While `n1` is in progress, zone `b` (the next wave) must not start.
    fixture.progress(1).status = Status::Updating { step: None };
    fixture.give_slot(1);
    let waits = fixture.waits();
    assert_eq!(waits.first().map(String::as_str), Some("host_working"));
    assert!(
        waits.contains(&"gate_previous_wave".to_owned()),
        "{waits:?}"
    );
}

#[test]
fn handoff_prefers_updated_caught_up_voter_without_slot() {
    let only_leader_left = || {
        let mut fixture = Fixture::with_nodes(5);
        fixture.mark_updated([2, 3, 4, 5]);
        fixture
    };
    // A lagging voter is passed over.
    let mut fixture = only_leader_left();
    fixture.set_lagging(2);
    assert_eq!(fixture.decide().handoff, Some(MemberId(3)));
    // An unhealthy leader's node goes first, so some voters are not updated yet.
    let mut fixture = Fixture::with_nodes(5);
    fixture.mark_updated([3]);
    fixture.set_unhealthy(1, 0);
    assert_eq!(fixture.decide().handoff, Some(MemberId(3)));
    // So is a voter that holds a slot.
    let mut fixture = only_leader_left();
    fixture.plan().strategy.max_unavailable = 2;
    fixture.give_slot(2);
    assert_eq!(fixture.decide().handoff, Some(MemberId(3)));
}

#[test]
fn failed_handoff_is_recorded_then_leader_is_granted() {
    // No voter can take over: both followers hold slots. The relaxed limits and the two-voter
    // membership keep the safety checks from blocking first.
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2, 3]);
    for number in [2, 3] {
        fixture.plan().strategy.max_unavailable = 3;
        fixture.plan().strategy.min_available = Some(0);
        fixture.give_slot(number);
    }
    fixture.state.head.membership.voters.remove(&MemberId(3));
    let recorded = Command::RecordHandoffFailure(RecordHandoffFailure {
        target: None,
        reason: "no other voter is caught up and free".to_owned(),
    });
    assert_eq!(fixture.decide().proposal, Some(recorded));
    // After a failed handoff, the leader's node is updated anyway.
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2, 3]);
    fixture.state.head.term.handoff_failed = true;
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n1"));
    // A sole voter needs no handoff.
    let mut sole_voter = Fixture::with_nodes(3);
    sole_voter.mark_updated([2, 3]);
    sole_voter
        .state
        .head
        .membership
        .voters
        .retain(|member| *member == MemberId(1));
    assert_eq!(sole_voter.next_granted_node().as_deref(), Some("n1"));
}

#[test]
fn rollback_order_is_unhealthy_then_newest_then_leader() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.mark_updated([1, 2, 3, 4]);
    fixture.begin_rollback();
    for (number, changed_at_ms) in [(1, 400), (2, 100), (3, 300), (4, 200)] {
        fixture.progress(number).since_run_ms = changed_at_ms;
    }
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n3"));
    fixture.set_unhealthy(2, 0);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([1]);
    fixture.begin_rollback();
    assert!(fixture.decide().handoff.is_some());
}

#[test]
fn node_without_permit_is_not_rolled_back() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2, 3]);
    fixture.progress(3).permitted = false;
    fixture.begin_rollback();
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    fixture.progress(2).status = Status::RolledBack;
    assert_eq!(fixture.decide().proposal, None::<Command>);
    assert!(fixture.state.nodes.contains_key(&name(3)));
}

#[test]
fn stale_grant_is_renewed_if_host_is_reachable() {
    let with_grant_age = |age_ms: u64| {
        let mut fixture = Fixture::with_nodes(3);
        let grant = fixture.decide().proposal.expect("a grant");
        fixture.commit(grant);
        fixture.state.head.clock.run_ms += age_ms;
        fixture
    };
    let (fresh, old) = (GRANT_AGE_MAX.0, GRANT_AGE_MAX.0 + 1);
    // A grant is renewed if it is too old or from an earlier term.
    assert_eq!(with_grant_age(fresh).next_granted_node(), None);
    assert_eq!(
        with_grant_age(old).next_granted_node().as_deref(),
        Some("n2")
    );
    let mut next_term = with_grant_age(0);
    next_term.view.term += 1;
    next_term.state.head.term.number += 1;
    assert_eq!(next_term.next_granted_node().as_deref(), Some("n2"));
    // It is not renewed if the host is unreachable or a safety check fails.
    let mut unreachable = with_grant_age(old);
    unreachable.set_unreachable(2, 1);
    assert_eq!(unreachable.next_granted_node(), None);
    let mut blocked = with_grant_age(old);
    blocked.set_unhealthy(3, 0);
    assert_eq!(blocked.next_granted_node(), None);
    // Nor is it renewed if the host has used it or has reported a result.
    let mut permitted = with_grant_age(old);
    let generation = permitted.node(2).generation;
    permitted.node(2).open_permits = vec![Permit {
        generation,
        kind: PermitKind::Drain,
        attempt: 1,
    }];
    assert_eq!(permitted.next_granted_node(), None);
    let mut finished = with_grant_age(old);
    finished.node(2).result = Some(ReportedResult {
        outcome: IntentResult::Reverted,
        used_restart_permit: false,
    });
    assert_eq!(finished.next_granted_node(), None);
}

#[test]
fn commit_point_decides_between_revert_and_rollback() {
    let with_permit = |kind| {
        let mut fixture = Fixture::with_nodes(3);
        let grant = fixture.decide().proposal.expect("a grant");
        fixture.commit(grant);
        let generation = fixture.node(2).generation;
        fixture.node(2).open_permits = vec![Permit {
            generation,
            kind,
            attempt: 1,
        }];
        fixture.progress(2).permitted = true;
        fixture.begin_rollback();
        fixture
    };
    assert_eq!(
        with_permit(PermitKind::Restart)
            .next_granted_node()
            .as_deref(),
        Some("n2")
    );
    let reverted = with_permit(PermitKind::Drain).decide().proposal;
    assert!(matches!(reverted, Some(Command::RevertNode(_))));
}

/// `n2` is `Updating` but has no slot, as after an operator's `node release-slot`.
#[test]
fn released_node_is_granted_again_once_reachable() {
    for (is_reachable, expected) in [(false, None), (true, Some("n2"))] {
        let mut fixture = Fixture::with_nodes(3);
        fixture.progress(2).status = Status::Updating { step: None };
        if !is_reachable {
            fixture.set_unreachable(2, 1_000);
        }
        assert_eq!(fixture.next_granted_node().as_deref(), expected);
    }
}
