//! Tests releases that change the data format. Only an operator may start a rollback that discards
//! client writes.
//!
//! In `report_result`, the last argument is whether the host acted on its permit to restart. In
//! `grant`, it lists the unhealthy nodes.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use crate::base::failure::Class;
use crate::fleet::intent::Goal;
use crate::fleet::observation::{IntentResult, Report};
use crate::plans::plan::Status;
use crate::plans::progress::Step;
use crate::plans::strategy::{OnNodeFailure, Strategy};
use crate::state_machine::commands::{Command, Purpose, RecordQuorumLoss, RollBackPlan};
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, new_binary};

/// Starts a plan whose release backs up the data first. A rollback restores that backup, and so
/// discards any later writes.
fn rolling(strategy: Strategy) -> TestCluster {
    let mut log = TestCluster::rolling(3, strategy);
    let release = log.plan().release.as_mut().unwrap();
    release.back_up_data = true;
    log
}

/// Updates the node and fails it at `step`. A node has no clients yet at `Verifying`. At `Soaking`,
/// the observation period after the update, it has accepted writes.
fn fail_node(log: &mut TestCluster, number: u64, step: Step) {
    log.start_update(number);
    let goal = log.node(number).intent.clone().unwrap().goal;
    assert!(matches!(
        goal,
        Goal::Update {
            back_up_data: true,
            ..
        }
    ));
    log.report(number, Report::Entered(step)).unwrap();
    log.node(number).database = healthy(new_binary());
    log.node(number).database.healthy = false;
    let failed = IntentResult::Failed {
        step,
        class: Class::HealthGateFailed,
        detail: "it answered 503".to_owned(),
    };
    log.report_result(number, failed, true).unwrap();
}

/// Asserts that the plan paused because of writes on `nodes_with_writes`, and that an operator can
/// still roll it back.
fn assert_waits_for_operator(log: &mut TestCluster, nodes_with_writes: &str) {
    assert!(matches!(log.status(), Status::Paused { .. }));
    let detail = log.plan().detail.clone().unwrap();
    assert!(
        detail.ends_with(&format!("wrote on {nodes_with_writes} since the update")),
        "{detail}"
    );
    let (plan, nodes) = (PLAN, None);
    log.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

#[test]
fn node_without_writes_rolls_back_automatically() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    fail_node(&mut log, 3, Step::Verifying);
    assert_eq!(log.status(), Status::RollingBack);
    log.apply_as_leader(log.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
}

#[test]
fn node_with_writes_waits_for_operator() {
    let mut log = rolling(Strategy::default());
    fail_node(&mut log, 3, Step::Soaking);
    assert_waits_for_operator(&mut log, "n3");
    // The failed node has no writes, but rolling back all nodes would discard those on `n2`.
    let mut log = rolling(Strategy {
        on_node_failure: OnNodeFailure::RollbackAll,
        ..Strategy::default()
    });
    log.update(2);
    fail_node(&mut log, 3, Step::Verifying);
    assert_waits_for_operator(&mut log, "n2");
}

#[test]
fn quorum_loss_after_writes_pauses() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    let lost = vec!["n3".parse().unwrap()];
    log.apply_as_leader(Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: PLAN,
        down_nodes: lost,
    }));
    let lost = Status::Paused {
        direction: crate::plans::plan::Direction::Forward,
        quorum_lost: true,
    };
    assert_eq!(log.status(), lost);
}

/// One node is rolling back when another, which has accepted writes, also fails.
#[test]
fn result_names_nodes_left_on_release() {
    let mut log = rolling(Strategy::default());
    log.update(2);
    fail_node(&mut log, 3, Step::Verifying);
    // `n2` fails: it reports that it runs the old binary again.
    log.node(2).database.digest = Some(crate::state_machine::test_log::old_binary().digest);
    log.report(
        2,
        Report::Noticed(crate::fleet::observation::Notice::Changed),
    )
    .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
    // Complete the rollback of `n3`.
    log.apply_as_leader(log.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
    log.permit(3, crate::fleet::intent::PermitKind::Drain)
        .unwrap();
    log.permit(3, crate::fleet::intent::PermitKind::Restart)
        .unwrap();
    log.node(3).database = healthy(crate::state_machine::test_log::old_binary());
    let rejoin = crate::fleet::observation::Rejoin::Peers;
    log.report_result(3, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(log.status(), Status::Failed);
    let detail = log.plan().detail.clone().unwrap();
    assert!(detail.ends_with("still on the new release: n2"), "{detail}");
}
