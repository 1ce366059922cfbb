//! Tests that `rollback` retries a node whose rollback failed after the old binary was installed.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::commands::{CancelPlan, Command, Purpose, RollBackPlan};
use crate::state_machine::test_log::{PLAN, TestCluster, healthy, name, old_binary};

fn rollback() -> Command {
    Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: Default::default(),
    })
}

/// Returns a cluster in which `n2` is healthy on the old binary, but out of rotation.
fn after_failed_rollback() -> TestCluster {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    cluster.apply_as_operator(rollback()).unwrap();
    let purpose = Purpose::Rollback {
        is_unhealthy: false,
    };
    cluster.apply_as_leader(cluster.grant(2, purpose, &[]));
    cluster.permit(2, PermitKind::Drain).unwrap();
    cluster.permit(2, PermitKind::Restart).unwrap();
    cluster.node(2).database = healthy(old_binary());
    cluster.node(2).database.drained = true;
    let failed = IntentResult::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: "data is missing".to_owned(),
    };
    cluster.report_result(2, failed, true).unwrap();
    assert_eq!(cluster.status(), Status::Failed);
    cluster
}

fn is_retried(cluster: &TestCluster) -> bool {
    targets(&cluster.state, &cluster.state.plans[&PLAN]).contains_key(&name(2))
}

#[test]
fn failed_rollback_is_retried() {
    let mut cluster = after_failed_rollback();
    cluster.apply_as_operator(rollback()).unwrap();
    let retry = &cluster.state.plans[&PlanId(2)];
    assert_eq!(retry.nodes.len(), 1);
    assert_eq!(retry.target_of(&name(2)), Some(old_binary()));
    assert!(!is_retried(&cluster), "the retry is in progress");
}

#[test]
fn cancellation_does_not_wait_for_an_inherited_slot() {
    let mut cluster = after_failed_rollback();
    cluster.apply_as_operator(rollback()).unwrap();
    let plan = PlanId(2);
    cluster
        .apply_as_operator(CancelPlan { plan }.into())
        .unwrap();
    assert!(cluster.state.plans[&plan].status.is_final());
    assert!(cluster.holds_slot(2));
    assert!(is_retried(&cluster));
}

#[test]
fn only_a_node_that_this_update_left_out_of_service_is_retried() {
    let is_retried_after = |change: fn(&mut TestCluster)| {
        let mut cluster = after_failed_rollback();
        change(&mut cluster);
        is_retried(&cluster)
    };
    assert!(is_retried_after(|cluster| {
        let database = &mut cluster.node(2).database;
        (database.healthy, database.drained, database.digest) = (false, false, None);
    }));
    assert!(!is_retried_after(|it| it.node(2).database.drained = false));
    assert!(!is_retried_after(|it| it.node(2).slot = None));
    assert!(!is_retried_after(|cluster| {
        let mut newer = cluster.plan().clone();
        newer.id = PlanId(2);
        cluster.state.plans.insert(newer);
    }));
}
