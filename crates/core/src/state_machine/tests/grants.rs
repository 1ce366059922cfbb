//! Tests the checks that each member repeats when it applies a grant (the leader's decision to
//! disrupt a node) or a revert (its decision to abandon that update).
//!
//! A grant gives the node a slot, one unit of `max_unavailable`, and carries health samples as
//! evidence. A generation is the version of a node's desired state. A `Gate` is a safety check, and
//! a handoff is a leadership transfer. The commit point is the host's permit to restart the node.
//! The last argument of `grant` lists the unhealthy nodes, and the first of `rejection` is the
//! proposing member.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use crate::base::ids::MemberId;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::IntentResult;
use crate::plans::gates::Gate;
use crate::plans::plan::Scope;
use crate::plans::progress::Status;
use crate::plans::strategy::{Order, Strategy};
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
    let mut log = rolling(3);
    let Command::Grant(grant) = log.grant(2, UPDATE, &[]) else {
        panic!("expected a grant");
    };
    let other = log.rejection(2, Command::Grant(grant.clone()));
    assert_eq!(other, Some(Refusal::NotTheLeader));
    let revision = grant.revision + 1;
    let revised = Grant {
        revision,
        ..grant.clone()
    };
    assert!(log.is_stale(Command::Grant(revised)));
    let after = grant.expected_generation.next();
    let later = Grant {
        expected_generation: after,
        ..grant.clone()
    };
    assert!(log.is_stale(Command::Grant(later)));
    log.apply_as_leader(Command::Grant(grant));
    assert!(log.holds_slot(2));
    assert_eq!(log.node_status(2), "Granted");
    // The slot records whether the node was healthy when it was granted.
    let slot = |log: &mut TestCluster| log.node(2).slot.as_ref().map(|slot| slot.was_healthy);
    assert_eq!(slot(&mut log), Some(true));
    let mut log = rolling(3);
    log.apply_as_leader(log.grant(2, UPDATE, &[2]));
    assert_eq!(slot(&mut log), Some(false));
}

#[test]
fn update_grant_requires_staged_node_and_running_plan() {
    let staging = TestCluster::staging(3, Strategy::default());
    assert!(staging.is_stale(staging.grant(2, UPDATE, &[])));
    let mut one_stages = rolling(3);
    one_stages.progress(3).status = Status::Staging;
    assert!(one_stages.is_stale(one_stages.grant(2, UPDATE, &[])));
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
    let log = rolling(5);
    assert_eq!(
        log.blocking_gate(log.grant(2, UPDATE, &[5])),
        Some(Gate::Outsiders)
    );
    let without_last_sample = |mut grant: Command| {
        if let Command::Grant(grant) = &mut grant {
            grant.evidence.pop();
        }
        grant
    };
    let grant = without_last_sample(log.grant(2, UPDATE, &[]));
    assert_eq!(log.blocking_gate(grant), Some(Gate::Outsiders));
    // Unhealthy nodes of the plan do not block each other, but `min_available` still applies.
    assert_eq!(log.rejection(1, log.grant(2, UPDATE, &[2, 5])), None);
    let too_few_healthy = log.grant(2, UPDATE, &[2, 4, 5]);
    assert_eq!(log.blocking_gate(too_few_healthy), Some(Gate::Databases));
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
    let mut log = rolling(3);
    assert_eq!(
        log.blocking_gate(log.grant(1, UPDATE, &[])),
        Some(Gate::Handoff)
    );
    log.state.head.term.handoff_failed = true;
    assert_eq!(log.rejection(1, log.grant(1, UPDATE, &[])), None);
    let mut alone = rolling(3);
    alone.state.head.membership.voters = [MemberId(1)].into();
    assert_eq!(alone.rejection(1, alone.grant(1, UPDATE, &[])), None);
}

#[test]
fn rollback_grant_requires_node_in_rollback_scope() {
    let mut log = rolling(3);
    log.update(2);
    log.update(3);
    assert!(
        log.is_stale(log.grant(2, HEALTHY_ROLLBACK, &[])),
        "the plan is not rolling back"
    );
    log.apply_as_operator(rollback()).unwrap();
    assert_eq!(log.rejection(1, log.grant(2, HEALTHY_ROLLBACK, &[])), None);
    assert!(
        log.is_stale(log.grant(1, HEALTHY_ROLLBACK, &[])),
        "n1 was never updated"
    );
    let only = Scope::Nodes([name(3)].into());
    log.plan().rollback.as_mut().unwrap().scope = only;
    assert!(log.is_stale(log.grant(2, HEALTHY_ROLLBACK, &[])));
    assert_eq!(log.rejection(1, log.grant(3, HEALTHY_ROLLBACK, &[])), None);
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
    let mut log = rolling(3);
    log.update(2);
    log.start_update(3);
    log.apply_as_operator(rollback()).unwrap();
    // `n3` holds the only slot. `n2` needs none only if both the purpose and the evidence show that
    // it is unhealthy.
    assert_eq!(
        log.blocking_gate(log.grant(2, HEALTHY_ROLLBACK, &[])),
        Some(Gate::Slot)
    );
    assert_eq!(
        log.blocking_gate(log.grant(2, HEALTHY_ROLLBACK, &[2])),
        Some(Gate::Slot)
    );
    assert_eq!(
        log.blocking_gate(log.grant(2, UNHEALTHY_ROLLBACK, &[])),
        Some(Gate::Slot)
    );
    assert_eq!(
        log.rejection(1, log.grant(2, UNHEALTHY_ROLLBACK, &[2])),
        None
    );
    assert_eq!(log.rejection(1, log.grant(3, HEALTHY_ROLLBACK, &[])), None);
    // With a free slot, enough other databases must still be healthy.
    let mut free = rolling(3);
    free.update(2);
    free.apply_as_operator(rollback()).unwrap();
    let too_few_healthy = free.grant(2, HEALTHY_ROLLBACK, &[1, 3]);
    assert_eq!(free.blocking_gate(too_few_healthy), Some(Gate::Databases));
}

#[test]
fn leader_reverts_only_before_commit_point() {
    let revert = |log: &TestCluster| {
        Command::RevertNode(RevertNode {
            node: name(2),
            expected_generation: log.generation(2),
        })
    };
    let mut log = rolling(3);
    assert!(
        log.is_stale(revert(&log)),
        "a node without a grant has nothing to revert"
    );
    log.apply_as_leader(log.grant(2, UPDATE, &[]));
    assert_eq!(log.rejection(2, revert(&log)), Some(Refusal::NotTheLeader));
    let after = log.generation(2).next();
    let node = name(2);
    assert!(log.is_stale(Command::RevertNode(RevertNode {
        node,
        expected_generation: after
    })));
    // There is nothing to revert once the host has returned the grant.
    let mut answered = log.fork();
    let reason = "no permit".to_owned();
    answered
        .report_result(2, IntentResult::GrantReturned { reason }, false)
        .unwrap();
    assert!(answered.is_stale(revert(&answered)));
    // A revert is allowed after the drain permit, but not after the restart permit.
    log.permit(2, PermitKind::Drain).unwrap();
    let mut in_progress = log.fork();
    in_progress.permit(2, PermitKind::Restart).unwrap();
    assert!(in_progress.is_stale(revert(&in_progress)));
    log.apply_as_leader(revert(&log));
    let intent = log.node(2).intent.clone().unwrap();
    assert_eq!((intent.goal, intent.grant), (Goal::Revert, None));
}

#[test]
fn successful_answer_frees_slot() {
    let mut log = rolling(3);
    log.start_update(2);
    log.node(2).database = healthy(new_binary());
    log.report_result(2, updated(), true).unwrap();
    assert_eq!(log.node_status(2), "Updated");
    assert!(!log.holds_slot(2));
}

#[test]
fn zone_order_applies_unless_node_is_unhealthy() {
    let order = Order::Zone;
    let mut log = TestCluster::rolling(
        3,
        Strategy {
            order,
            ..Strategy::default()
        },
    );
    for (number, zone) in [(1, "a"), (2, "b"), (3, "a")] {
        log.node(number).zone = Some(zone.to_owned());
    }
    // Record a failed leadership transfer, so that the leader's node can be updated too.
    log.state.head.term.handoff_failed = true;
    log.update(3);
    // Zone `b` waits for `n1`, the last node of zone `a`.
    let wave = Some(Gate::PreviousWave);
    assert_eq!(log.blocking_gate(log.grant(2, UPDATE, &[])), wave);
    assert_eq!(log.rejection(1, log.grant(2, UPDATE, &[2])), None);
    log.update(1);
    assert_eq!(log.rejection(1, log.grant(2, UPDATE, &[])), None);
}
