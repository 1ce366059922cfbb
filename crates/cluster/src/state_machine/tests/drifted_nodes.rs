//! Tests the rollback of a node that has started the release outside its plan.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Rejoin, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};

use crate::state_machine::commands::{Purpose, RollBackPlan};
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, new_binary, old_binary};

/// Returns a plan that is restarting `n2`, while `n3` already runs the release.
fn drifted() -> TestCluster {
    let strategy = Strategy {
        on_node_failure: OnNodeFailure::RollbackAll,
        ..Strategy::default()
    };
    let mut cluster = TestCluster::rolling(3, strategy);
    cluster.start_update(2);
    cluster.node(3).database = healthy(new_binary());
    cluster.report(3, Report::Noticed(Notice::Changed)).unwrap();
    cluster
}

fn fail_update(cluster: &mut TestCluster) {
    cluster.node(2).database = healthy(new_binary());
    let failed = IntentResult::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: String::new(),
    };
    cluster.report_result(2, failed, true).unwrap();
}

fn roll_back(cluster: &mut TestCluster, number: u64) {
    assert_eq!(cluster.status(), Status::RollingBack);
    let purpose = Purpose::Rollback {
        is_unhealthy: false,
    };
    cluster.apply_as_leader(cluster.grant(number, purpose, &[]));
    cluster.permit(number, PermitKind::Drain).unwrap();
    cluster.permit(number, PermitKind::Restart).unwrap();
    cluster.node(number).database = healthy(old_binary());
    let rejoin = Rejoin::Peers;
    let result = IntentResult::RolledBack { rejoin };
    cluster.report_result(number, result, true).unwrap();
}

#[test]
fn automatic_rollback_includes_a_drifted_node() {
    let mut cluster = drifted();
    fail_update(&mut cluster);
    roll_back(&mut cluster, 2);
    roll_back(&mut cluster, 3);
    assert_eq!(cluster.status(), Status::RolledBack);
    assert_eq!(cluster.node_status(1), "Staged");
}

#[test]
fn only_an_operator_rolls_back_a_drifted_node_without_a_data_copy() {
    let mut cluster = drifted();
    cluster.plan().release.as_mut().unwrap().back_up_data = true;
    fail_update(&mut cluster);
    let mut requested = cluster.fork();
    roll_back(&mut cluster, 2);
    assert_eq!(cluster.status(), Status::Failed);
    let detail = cluster.plan().detail.clone().unwrap();
    assert!(detail.ends_with("still on the new release: n3"), "{detail}");

    requested.plan().rollback = None;
    requested.plan().status = Status::InProgress;
    let command = RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: Default::default(),
    };
    requested.apply_as_operator(command.into()).unwrap();
    roll_back(&mut requested, 2);
    roll_back(&mut requested, 3);
    assert_eq!(requested.status(), Status::RolledBack);
}
