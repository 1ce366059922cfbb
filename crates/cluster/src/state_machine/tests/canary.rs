//! Tests canary updates, in which the first nodes run a release and an operator decides whether the
//! others follow.
//!
//! A grant is the leader's decision to update a node. It takes a slot, one unit of
//! `max_unavailable`.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Canary, Status};
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};

use crate::state_machine::commands::{Command, FailNode, Purpose, ResumePlan};
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, new_binary};

/// Returns a plan that is paused after updating its canary, `n2`.
fn paused_after_canary() -> TestCluster {
    let mut cluster = TestCluster::rolling(
        3,
        Strategy {
            canary: 1,
            ..Strategy::default()
        },
    );
    cluster.update(2);
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    assert_eq!(cluster.plan().canary, Canary::AwaitingOperator);
    assert!(cluster.is_stale(cluster.grant(3, Purpose::Update, &[])));
    cluster
}

#[test]
fn resume_after_canary_does_not_pause_again() {
    let mut cluster = paused_after_canary();
    let (plan, direction) = (PLAN, None);
    cluster
        .apply_as_operator(Command::ResumePlan(ResumePlan { plan, direction }))
        .unwrap();
    cluster.update(3);
    assert_eq!(cluster.status(), Status::InProgress);
}

/// Makes `n2` unhealthy on the new release, and has the leader mark it as failed.
fn fail_canary(cluster: &mut TestCluster) {
    cluster.node(2).database = healthy(new_binary());
    cluster.node(2).database.healthy = false;
    let progress_run_ms = Some(cluster.progress(2).since_run_ms);
    let failed = FailNode {
        plan: PLAN,
        node: crate::state_machine::test_log::name(2),
        expected_generation: cluster.generation(2),
        class: Class::HealthGateFailed,
        detail: "it answers 503".to_owned(),
        last_progress_run_ms: progress_run_ms,
    };
    cluster.apply_as_leader(Command::FailNode(failed));
}

#[test]
fn canary_failure_with_pause_strategy_is_reported() {
    let mut cluster = paused_after_canary();
    cluster.plan().strategy.on_node_failure = OnNodeFailure::Pause;
    fail_canary(&mut cluster);
    assert_eq!(
        cluster.plan().detail.as_deref(),
        Some("n2 failed: it answers 503")
    );
}

#[test]
fn canary_failure_rolls_back_automatically() {
    let mut cluster = paused_after_canary();
    fail_canary(&mut cluster);
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn canary_phase_limits_slots_below_budget() {
    let mut cluster = TestCluster::rolling(
        5,
        Strategy {
            canary: 1,
            max_unavailable: 2,
            ..Strategy::default()
        },
    );
    cluster.start_update(2);
    // `max_unavailable` allows a second node, but only after the canary has passed.
    let second_grant = cluster.grant(3, Purpose::Update, &[]);
    assert_eq!(
        cluster.blocking_gate(second_grant.clone()),
        Some(Gate::Slot)
    );
    cluster.plan().canary = Canary::Passed;
    cluster.apply_as_leader(second_grant);
}
