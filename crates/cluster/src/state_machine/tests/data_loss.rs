//! Tests releases that change the data format. Only an operator may start a rollback that discards
//! client writes.
//!
//! In `report_result`, the last argument is whether the host acted on its permit to restart. In
//! `grant`, it lists the unhealthy nodes.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};

use crate::state_machine::commands::{Command, Purpose, RecordQuorumLoss, RollBackPlan};
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, new_binary};

/// Starts a plan whose release backs up the data first. A rollback restores that backup, and so
/// discards any later writes.
fn rolling(strategy: Strategy) -> TestCluster {
    let mut cluster = TestCluster::rolling(3, strategy);
    let release = cluster.plan().release.as_mut().unwrap();
    release.back_up_data = true;
    cluster
}

/// Updates the node and fails it at `step`. A node has no clients yet at `Verifying`. At `Soaking`,
/// the observation period after the update, it has accepted writes.
fn fail_node(cluster: &mut TestCluster, number: u64, step: Step) {
    cluster.start_update(number);
    let goal = cluster.node(number).intent.clone().unwrap().goal;
    assert!(matches!(
        goal,
        Goal::Update {
            back_up_data: true,
            ..
        }
    ));
    cluster.report(number, Report::Entered(step)).unwrap();
    cluster.node(number).database = healthy(new_binary());
    cluster.node(number).database.healthy = false;
    let failed = IntentResult::Failed {
        step,
        class: Class::HealthGateFailed,
        detail: "it answered 503".to_owned(),
    };
    cluster.report_result(number, failed, true).unwrap();
}

/// Asserts that the plan paused because of writes on `nodes_with_writes`, and that an operator can
/// still roll it back.
fn assert_waits_for_operator(cluster: &mut TestCluster, nodes_with_writes: &str) {
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    let detail = cluster.plan().detail.clone().unwrap();
    assert!(
        detail.ends_with(&format!(
            "writes made on {nodes_with_writes} since the update"
        )),
        "{detail}"
    );
    let (plan, nodes) = (PLAN, None);
    cluster
        .apply_as_operator(Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }))
        .unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn node_without_writes_rolls_back_automatically() {
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    fail_node(&mut cluster, 3, Step::Verifying);
    assert_eq!(cluster.status(), Status::RollingBack);
    cluster.apply_as_leader(cluster.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
}

#[test]
fn node_with_writes_waits_for_operator() {
    let mut cluster = rolling(Strategy::default());
    fail_node(&mut cluster, 3, Step::Soaking);
    assert_waits_for_operator(&mut cluster, "n3");
    // The failed node has no writes, but rolling back all nodes would discard those on `n2`.
    let mut cluster = rolling(Strategy {
        on_node_failure: OnNodeFailure::RollbackAll,
        ..Strategy::default()
    });
    cluster.update(2);
    fail_node(&mut cluster, 3, Step::Verifying);
    assert_waits_for_operator(&mut cluster, "n2");
}

#[test]
fn quorum_loss_after_writes_pauses() {
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    let lost = vec!["n3".parse().unwrap()];
    cluster.apply_as_leader(Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: PLAN,
        down_nodes: lost,
    }));
    let lost = Status::Paused {
        direction: aegis_updates_model::plans::plan::Direction::Forward,
        quorum_lost: true,
    };
    assert_eq!(cluster.status(), lost);
}

/// One node is rolling back when another, which has accepted writes, also fails.
#[test]
fn result_names_nodes_left_on_release() {
    let mut cluster = rolling(Strategy::default());
    cluster.update(2);
    fail_node(&mut cluster, 3, Step::Verifying);
    // `n2` fails: it reports that it runs the old binary again.
    cluster.node(2).database.digest = Some(crate::state_machine::test_log::old_binary().digest);
    cluster
        .report(
            2,
            Report::Noticed(aegis_updates_model::fleet::observation::Notice::Changed),
        )
        .unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
    // Complete the rollback of `n3`.
    cluster.apply_as_leader(cluster.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
    cluster
        .permit(3, aegis_updates_model::fleet::intent::PermitKind::Drain)
        .unwrap();
    cluster
        .permit(3, aegis_updates_model::fleet::intent::PermitKind::Restart)
        .unwrap();
    cluster.node(3).database = healthy(crate::state_machine::test_log::old_binary());
    let rejoin = aegis_updates_model::fleet::observation::Rejoin::Peers;
    cluster
        .report_result(3, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(cluster.status(), Status::Failed);
    let detail = cluster.plan().detail.clone().unwrap();
    assert!(detail.ends_with("still on the new release: n2"), "{detail}");
}
