//! Tests the checks that each member repeats when it applies a grant or a revert.
//!
//! A grant gives the node a slot, one unit of `max_unavailable`, and carries health samples as
//! evidence. A generation is the version of a node's desired state. A `Gate` is a safety check, and
//! a handoff is a leadership transfer. The commit point is the host's permit to restart the node.
//! The last argument of `grant` lists the unhealthy nodes, and the first of `rejection` is the
//! proposing member.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Scope;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::strategy::{Order, Strategy};

use crate::state_machine::commands::{
    Command, Grant, PausePlan, Purpose, RevertNode, RollBackPlan,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, name, new_binary, updated};

const UPDATE: Purpose = Purpose::Update;
const UNHEALTHY_ROLLBACK: Purpose = Purpose::Rollback { is_unhealthy: true };
const HEALTHY_ROLLBACK: Purpose = Purpose::Rollback {
    is_unhealthy: false,
};

fn rolling(nodes: u64) -> TestCluster {
    TestCluster::rolling(nodes, Strategy::default())
}

#[test]
fn grant_requires_leader_and_current_revision_and_generation() {
    let mut cluster = rolling(3);
    let Command::Grant(grant) = cluster.grant(2, UPDATE, &[]) else {
        panic!("expected a grant");
    };
    let from_follower = cluster.rejection(2, Command::Grant(grant.clone()));
    assert_eq!(from_follower, Some(Refusal::NotTheLeader));
    let revision = grant.revision + 1;
    let revised = Grant {
        revision,
        ..grant.clone()
    };
    assert!(cluster.is_stale(Command::Grant(revised)));
    let next_generation = grant.expected_generation.next();
    let later = Grant {
        expected_generation: next_generation,
        ..grant.clone()
    };
    assert!(cluster.is_stale(Command::Grant(later)));
    cluster.apply_as_leader(Command::Grant(grant));
    assert!(cluster.holds_slot(2));
    assert_eq!(cluster.node_status(2), "Granted");
    // The slot records whether the node was healthy when it was granted.
    let slot =
        |cluster: &mut TestCluster| cluster.node(2).slot.as_ref().map(|slot| slot.was_healthy);
    assert_eq!(slot(&mut cluster), Some(true));
    let mut cluster = rolling(3);
    cluster.apply_as_leader(cluster.grant(2, UPDATE, &[2]));
    assert_eq!(slot(&mut cluster), Some(false));
}

#[test]
fn update_grant_requires_staged_node_and_running_plan() {
    let staging = TestCluster::staging(3, Strategy::default());
    assert!(staging.is_stale(staging.grant(2, UPDATE, &[])));
    let mut still_staging = rolling(3);
    still_staging.progress(3).status = Status::Staging;
    assert!(still_staging.is_stale(still_staging.grant(2, UPDATE, &[])));
    let mut paused = rolling(3);
    paused
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    assert!(paused.is_stale(paused.grant(2, UPDATE, &[])));
    let mut done = rolling(3);
    done.update(2);
    assert!(done.is_stale(done.grant(2, UPDATE, &[])));
    let mut in_progress = rolling(3);
    in_progress.start_update(2);
    assert!(in_progress.is_stale(in_progress.grant(2, UPDATE, &[])));
}

#[test]
fn update_grant_requires_free_slot_and_full_evidence() {
    let mut granted = rolling(5);
    granted.apply_as_leader(granted.grant(2, UPDATE, &[]));
    assert_eq!(
        granted.blocking_gate(granted.grant(3, UPDATE, &[])),
        Some(Gate::Slot)
    );
    // A node's own slot does not block it, so a grant that never started can be repeated.
    assert_eq!(granted.rejection(1, granted.grant(2, UPDATE, &[])), None);
    // `Outsiders` blocks the grant if another node is unhealthy or has no health sample.
    let cluster = rolling(5);
    assert_eq!(
        cluster.blocking_gate(cluster.grant(2, UPDATE, &[5])),
        Some(Gate::Outsiders)
    );
    let without_last_sample = |mut grant: Command| {
        if let Command::Grant(grant) = &mut grant {
            grant.evidence.pop();
        }
        grant
    };
    let grant = without_last_sample(cluster.grant(2, UPDATE, &[]));
    assert_eq!(cluster.blocking_gate(grant), Some(Gate::Outsiders));
    // Unhealthy nodes of the plan do not block each other, but `min_available` still applies.
    assert_eq!(
        cluster.rejection(1, cluster.grant(2, UPDATE, &[2, 5])),
        None
    );
    let too_few_healthy = cluster.grant(2, UPDATE, &[2, 4, 5]);
    assert_eq!(
        cluster.blocking_gate(too_few_healthy),
        Some(Gate::Databases)
    );
    // The health of a skipped node is ignored.
    let mut skipped = rolling(5);
    let reason = String::new();
    skipped.progress(5).status = Status::Skipped { reason };
    assert_eq!(skipped.rejection(1, skipped.grant(2, UPDATE, &[5])), None);
    let grant = without_last_sample(skipped.grant(2, UPDATE, &[]));
    assert_eq!(skipped.rejection(1, grant), None);
}

#[test]
fn leader_grant_requires_failed_handoff_or_single_voter() {
    let mut cluster = rolling(3);
    assert_eq!(
        cluster.blocking_gate(cluster.grant(1, UPDATE, &[])),
        Some(Gate::Handoff)
    );
    cluster.state.head.term.handoff_failed = true;
    assert_eq!(cluster.rejection(1, cluster.grant(1, UPDATE, &[])), None);
    let mut single_voter = rolling(3);
    single_voter.state.head.membership.voters = [MemberId(1)].into();
    assert_eq!(
        single_voter.rejection(1, single_voter.grant(1, UPDATE, &[])),
        None
    );
}

#[test]
fn rollback_grant_requires_node_in_rollback_scope() {
    let mut cluster = rolling(3);
    cluster.update(2);
    cluster.update(3);
    assert!(
        cluster.is_stale(cluster.grant(2, HEALTHY_ROLLBACK, &[])),
        "the plan is not rolling back"
    );
    cluster.apply_as_operator(rollback()).unwrap();
    assert_eq!(
        cluster.rejection(1, cluster.grant(2, HEALTHY_ROLLBACK, &[])),
        None
    );
    assert!(
        cluster.is_stale(cluster.grant(1, HEALTHY_ROLLBACK, &[])),
        "n1 was never updated"
    );
    let only_n3 = Scope::Nodes([name(3)].into());
    cluster.plan().rollback.as_mut().unwrap().scope = only_n3;
    assert!(cluster.is_stale(cluster.grant(2, HEALTHY_ROLLBACK, &[])));
    assert_eq!(
        cluster.rejection(1, cluster.grant(3, HEALTHY_ROLLBACK, &[])),
        None
    );
}

fn rollback() -> Command {
    Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: Default::default(),
    })
}

#[test]
fn only_unhealthy_node_rolls_back_without_free_slot() {
    let mut cluster = rolling(3);
    cluster.update(2);
    cluster.start_update(3);
    cluster.apply_as_operator(rollback()).unwrap();
    // `n3` holds the only slot. `n2` needs none only if both the purpose and the evidence show that
    // it is unhealthy.
    assert_eq!(
        cluster.blocking_gate(cluster.grant(2, HEALTHY_ROLLBACK, &[])),
        Some(Gate::Slot)
    );
    assert_eq!(
        cluster.blocking_gate(cluster.grant(2, HEALTHY_ROLLBACK, &[2])),
        Some(Gate::Slot)
    );
    assert_eq!(
        cluster.blocking_gate(cluster.grant(2, UNHEALTHY_ROLLBACK, &[])),
        Some(Gate::Slot)
    );
    assert_eq!(
        cluster.rejection(1, cluster.grant(2, UNHEALTHY_ROLLBACK, &[2])),
        None
    );
    assert_eq!(
        cluster.rejection(1, cluster.grant(3, HEALTHY_ROLLBACK, &[])),
        None
    );
    // With a free slot, enough other databases must still be healthy.
    let mut slot_free = rolling(3);
    slot_free.update(2);
    slot_free.apply_as_operator(rollback()).unwrap();
    let too_few_healthy = slot_free.grant(2, HEALTHY_ROLLBACK, &[1, 3]);
    assert_eq!(
        slot_free.blocking_gate(too_few_healthy),
        Some(Gate::Databases)
    );
}

#[test]
fn leader_reverts_only_before_commit_point() {
    let revert = |cluster: &TestCluster| {
        Command::RevertNode(RevertNode {
            node: name(2),
            expected_generation: cluster.generation(2),
        })
    };
    let mut cluster = rolling(3);
    assert!(
        cluster.is_stale(revert(&cluster)),
        "a node without a grant has nothing to revert"
    );
    cluster.apply_as_leader(cluster.grant(2, UPDATE, &[]));
    assert_eq!(
        cluster.rejection(2, revert(&cluster)),
        Some(Refusal::NotTheLeader)
    );
    let next_generation = cluster.generation(2).next();
    let node = name(2);
    assert!(cluster.is_stale(Command::RevertNode(RevertNode {
        node,
        expected_generation: next_generation
    })));
    // There is nothing to revert once the host has returned the grant.
    let mut grant_returned = cluster.fork();
    let reason = "no permit".to_owned();
    grant_returned
        .report_result(2, IntentResult::GrantReturned { reason }, false)
        .unwrap();
    assert!(grant_returned.is_stale(revert(&grant_returned)));
    // A revert is allowed after the drain permit, but not after the restart permit.
    cluster.permit(2, PermitKind::Drain).unwrap();
    let mut in_progress = cluster.fork();
    in_progress.permit(2, PermitKind::Restart).unwrap();
    assert!(in_progress.is_stale(revert(&in_progress)));
    cluster.apply_as_leader(revert(&cluster));
    let intent = cluster.node(2).intent.clone().unwrap();
    assert_eq!((intent.goal, intent.grant), (Goal::Revert, None));
}

#[test]
fn successful_answer_frees_slot() {
    let mut cluster = rolling(3);
    cluster.start_update(2);
    cluster.node(2).database = healthy(new_binary());
    cluster.report_result(2, updated(), true).unwrap();
    assert_eq!(cluster.node_status(2), "Updated");
    assert!(!cluster.holds_slot(2));
}

#[test]
fn zone_order_applies_unless_node_is_unhealthy() {
    let order = Order::Zone;
    let mut cluster = TestCluster::rolling(
        3,
        Strategy {
            order,
            ..Strategy::default()
        },
    );
    for (number, zone) in [(1, "a"), (2, "b"), (3, "a")] {
        cluster.node(number).zone = Some(zone.to_owned());
    }
    // Record a failed leadership transfer, so that the leader's node can be updated too.
    cluster.state.head.term.handoff_failed = true;
    cluster.update(3);
    // Zone `b` waits for `n1`, the last node of zone `a`.
    let previous_zone_gate = Some(Gate::PreviousWave);
    assert_eq!(
        cluster.blocking_gate(cluster.grant(2, UPDATE, &[])),
        previous_zone_gate
    );
    assert_eq!(cluster.rejection(1, cluster.grant(2, UPDATE, &[2])), None);
    cluster.update(1);
    assert_eq!(cluster.rejection(1, cluster.grant(2, UPDATE, &[])), None);
}
