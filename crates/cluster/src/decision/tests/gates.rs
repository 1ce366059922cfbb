//! Tests that each safety check of an update or a rollback blocks a grant under its own condition.
//!
//! In the in-memory fixture, node 2 is named `n2`, and node 1 is the leader.
//!
//! A blocked check appears as the wait code `gate_NAME`. `quorum` needs a recent response from a
//! Raft majority, `members` enough caught-up voters, `databases` enough healthy databases, and
//! `outsiders` no other node that is unhealthy or unknown.

use std::sync::Arc;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, QUORUM_ACK_AGE_MAX};
use aegis_updates_model::data::CopyId;
use aegis_updates_model::fleet::view::{Host, Liveness};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::spec::Kind;

use super::fixture::{Fixture, name};
use crate::state_machine::commands::{Change, Command, Purpose};
use crate::state_machine::gates::{self, ObservedHealth};

#[test]
fn healthy_cluster_grants_first_follower_with_evidence() {
    let Some(Command::Grant(grant)) = Fixture::with_nodes(3).decide().proposal else {
        panic!("expected a grant");
    };
    assert_eq!((grant.node, grant.purpose), (name(2), Purpose::Update));
    let health_by_node: Vec<_> = grant
        .evidence
        .iter()
        .map(|entry| (&entry.node, entry.healthy))
        .collect();
    assert_eq!(
        health_by_node,
        [(&name(1), true), (&name(2), true), (&name(3), true)]
    );
}

#[test]
fn unhealthy_node_is_restored_from_an_archive_although_another_is_unhealthy() {
    let archive = CopyId::of_archive(1, Digest::of(b"node"));
    for (copy, is_healthy, is_blocked) in [
        (&archive, false, false),
        (&archive, true, true),
        (&CopyId::numbered(1), false, true),
    ] {
        let mut fixture = Fixture::with_nodes(3);
        let (mut plan, node) = (fixture.plan().clone(), fixture.node(2).clone());
        plan.nodes.remove(&name(3));
        plan.data.get_or_insert_default().restore_copy = Some(copy.clone());
        let names = [name(1), name(2), name(3)];
        let health = ObservedHealth::new(names.iter().zip([true, is_healthy, false]));
        let blocked = gates::for_update(&fixture.state, &health, &plan, &node);
        assert_eq!(
            blocked.iter().any(|it| it.gate == Gate::Outsiders),
            is_blocked,
            "{copy}"
        );
    }
}

#[test]
fn sealed_vault_on_another_node_blocks_all_but_a_rollback() {
    for (sealed, kind, overridden, is_blocked) in [
        (3, Kind::Update, None, true),
        (3, Kind::Restart, None, true),
        (3, Kind::Rollback, None, false),
        (3, Kind::Update, Some(Gate::Outsiders), false),
        (2, Kind::Update, None, false),
    ] {
        let mut fixture = Fixture::with_nodes(3);
        let Liveness::Recent { sample, .. } = &mut fixture.host(sealed).liveness else {
            panic!("the host should have a recent sample");
        };
        Arc::make_mut(sample).remarks.awaits_unsealing = true;
        let (mut plan, node) = (fixture.plan().clone(), fixture.node(2).clone());
        plan.kind = kind;
        plan.overridden.extend(overridden);
        let blocked =
            crate::decision::gates::for_update(&fixture.state, &fixture.view, &plan, &node);
        assert_eq!(!blocked.is_empty(), is_blocked, "{kind:?}: {blocked:?}");
    }
}

#[test]
fn stale_quorum_ack_blocks_grant() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.view.quorum_ack_age = Some(QUORUM_ACK_AGE_MAX);
    assert!(fixture.next_granted_node().is_some());
    for age in [None, Some(Millis(QUORUM_ACK_AGE_MAX.0 + 1))] {
        fixture.view.quorum_ack_age = age;
        assert_eq!(fixture.waits(), ["gate_quorum"]);
    }
}

#[test]
fn grant_requires_current_opened_term() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.view.term += 1;
    assert_eq!(fixture.waits(), ["not_leading"]);
    let mut fixture = Fixture::with_nodes(3);
    fixture.state.head.term.opened = false;
    assert_eq!(fixture.waits(), ["not_leading"]);
}

#[test]
fn members_check_excludes_candidate_and_slot_holders() {
    let three_with_one_behind = {
        let mut fixture = Fixture::with_nodes(3);
        fixture.set_lagging(3);
        fixture
    };
    assert_eq!(three_with_one_behind.waits(), ["gate_members"]);
    let five_nodes = |lagging: &[u64], slot_holders: &[u64]| {
        let mut fixture = Fixture::with_nodes(5);
        fixture.plan().strategy.max_unavailable = 2;
        lagging
            .iter()
            .for_each(|number| fixture.set_lagging(*number));
        for number in slot_holders {
            fixture.give_slot(*number);
            fixture.progress(*number).status = Status::Updating { step: None };
        }
        fixture
    };
    // Three of five voters must remain. `n2` is the candidate, so only one more may be lagging or
    // hold a slot.
    assert_eq!(
        five_nodes(&[4], &[]).next_granted_node().as_deref(),
        Some("n2")
    );
    assert_eq!(
        five_nodes(&[], &[3]).next_granted_node().as_deref(),
        Some("n2")
    );
    assert_eq!(five_nodes(&[4, 5], &[]).waits(), ["gate_members"]);
    assert_eq!(
        five_nodes(&[4], &[3]).waits(),
        ["host_working", "gate_members"]
    );
}

#[test]
fn stale_or_missing_sample_blocks_grant() {
    let with_sample_age = |age| {
        let mut fixture = Fixture::with_nodes(3);
        if let Liveness::Recent {
            age: sample_age, ..
        } = &mut fixture.host(3).liveness
        {
            *sample_age = Millis(age);
        }
        fixture
    };
    assert_eq!(
        with_sample_age(HEALTH_AGE_MAX.0)
            .next_granted_node()
            .as_deref(),
        Some("n2")
    );
    assert_eq!(
        with_sample_age(HEALTH_AGE_MAX.0 + 1).waits(),
        ["gate_databases", "gate_outsiders"]
    );
    let mut without_sample = Fixture::with_nodes(3);
    *without_sample.host(3) = Host::default();
    assert_eq!(without_sample.waits(), ["gate_databases", "gate_outsiders"]);
}

#[test]
fn unhealthy_outsider_blocks_but_skipped_node_does_not() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.plan().nodes.remove(&name(5));
    fixture.set_unhealthy(5, 0);
    assert_eq!(fixture.waits(), ["gate_outsiders"]);
    let mut fixture = Fixture::with_nodes(5);
    fixture.progress(5).status = Status::Skipped {
        reason: "by an operator".to_owned(),
    };
    fixture.set_unhealthy(5, 0);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
}

#[test]
fn unhealthy_plan_nodes_do_not_block_each_other() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.set_unhealthy(2, 0);
    fixture.set_unhealthy(5, 0);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    fixture.plan().nodes.remove(&name(5));
    assert_eq!(fixture.waits(), ["gate_outsiders"]);
    // A healthy node does wait for an unhealthy one.
    let mut fixture = Fixture::with_nodes(5);
    fixture.set_unhealthy(5, 0);
    fixture.mark_updated([5]);
    assert_eq!(fixture.waits(), ["gate_outsiders"]);
}

#[test]
fn slot_membership_and_safe_to_stop_checks_block_grant() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.give_slot(4);
    fixture.progress(4).status = Status::Updating { step: None };
    assert_eq!(fixture.waits(), ["host_working", "gate_slot"]);
    let mut fixture = Fixture::with_nodes(3);
    fixture.state.head.membership.open_change = Some(Change::Remove {
        node: name(3),
        reachable: true,
    });
    assert_eq!(fixture.waits(), ["gate_membership"]);
    let mut fixture = Fixture::with_nodes(3);
    fixture.view.membership_changing = true;
    assert_eq!(fixture.waits(), ["gate_membership"]);
    let mut fixture = Fixture::with_nodes(3);
    fixture.view.is_split = true;
    assert_eq!(fixture.waits(), ["gate_membership"]);
    let mut fixture = Fixture::with_nodes(3);
    if let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness {
        let sample = std::sync::Arc::make_mut(sample);
        sample.safe_to_stop = Err("a copy is running".to_owned());
    }
    assert_eq!(fixture.waits(), ["gate_safe_to_stop"]);
}

#[test]
fn grant_waits_until_all_nodes_are_staged() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.progress(3).status = Status::Staging;
    assert_eq!(fixture.waits(), ["staging"]);
}

#[test]
fn unhealthy_node_rollback_needs_only_quorum() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2, 3]);
    fixture.begin_rollback();
    fixture.set_unhealthy(2, 0);
    fixture.give_slot(3);
    fixture.set_lagging(3);
    let Some(Command::Grant(grant)) = fixture.decide().proposal else {
        panic!("expected a grant for the unhealthy node");
    };
    assert_eq!(
        (grant.node, grant.purpose),
        (name(2), Purpose::Rollback { is_unhealthy: true })
    );
    fixture.view.quorum_ack_age = None;
    let waits = fixture.waits();
    assert_eq!(
        waits,
        ["gate_quorum", "gate_quorum", "gate_databases"],
        "the last wait belongs to n3"
    );
}

/// Two healthy nodes that hold slots block each other's drain permits, the leases that their hosts
/// need to start. If the leader kept renewing their rollback grants, they would deadlock. Without
/// new grants, their hosts return the slots.
#[test]
fn slot_holder_rollback_waits_until_permit_would_pass() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2, 3]);
    fixture.begin_rollback();
    fixture.give_slot(2);
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    fixture.give_slot(3);
    assert_eq!(fixture.next_granted_node(), None);
    assert_eq!(fixture.waits(), ["gate_databases", "gate_databases"]);
}

#[test]
fn healthy_node_rollback_needs_slot_and_enough_databases() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2]);
    fixture.begin_rollback();
    assert_eq!(fixture.next_granted_node().as_deref(), Some("n2"));
    fixture.set_unhealthy(3, 0);
    assert_eq!(fixture.waits(), ["gate_databases"]);
    let mut fixture = Fixture::with_nodes(5);
    fixture.mark_updated([2]);
    fixture.begin_rollback();
    fixture.plan().nodes.remove(&name(4));
    fixture.give_slot(4);
    assert_eq!(fixture.waits(), ["gate_slot"]);
}
