//! Tests restart plans, which restart each database on the binary that it already runs.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::observation::{Database, IntentResult, Report};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::{Binary, Kind, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{Command, HoldRolls, Purpose, RollBackPlan};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{
    PLAN, TestCluster, execute, healthy, name, old_binary, release, spec, updated,
};

fn create_restart_plan() -> Command {
    Command::CreatePlan(Spec {
        release: None,
        ..spec(Strategy::default())
    })
}

#[test]
fn restart_targets_each_nodes_running_binary() {
    let mut cluster = TestCluster::with_nodes(3);
    let other_binary = Binary {
        version: "1.0.1".to_owned(),
        digest: Digest::of(b"other"),
    };
    cluster.node(3).database = healthy(other_binary.clone());
    cluster.apply_as_operator(create_restart_plan()).unwrap();
    cluster.apply_as_operator(execute()).unwrap();
    assert_eq!(cluster.plan().kind, Kind::Restart);
    // Each node stages its own running binary.
    for number in 1..=3 {
        let rollback_target = if number == 3 {
            other_binary.clone()
        } else {
            old_binary()
        };
        assert_eq!(
            cluster.progress(number).target,
            Some(rollback_target.clone())
        );
        let report = Report::Preflight { rollback_target };
        cluster.report(number, report).unwrap();
        cluster
            .report_result(number, IntentResult::Staged, false)
            .unwrap();
    }
    // Record a failed leadership transfer, so that the leader's node can be restarted too.
    cluster.state.head.term.handoff_failed = true;
    for number in [2, 3, 1] {
        cluster.start_update(number);
        assert!(cluster.node(number).intent.as_ref().unwrap().restart);
        cluster.report_result(number, updated(), true).unwrap();
    }
    assert_eq!(cluster.status(), Status::Completed);
    // No binary changed, so there is nothing to roll back.
    let (plan, nodes) = (PLAN, None);
    let rollback = cluster.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }));
    assert_eq!(rollback, Err(Refusal::NothingToRollBack { plan: PLAN }));
}

#[test]
fn restart_rejects_node_with_unknown_version() {
    let mut cluster = TestCluster::with_nodes(3);
    let unknown_version = Database {
        version: None,
        healthy: false,
        ..healthy(release().binary())
    };
    cluster.node(2).database = unknown_version;
    cluster.apply_as_operator(create_restart_plan()).unwrap();
    let refused = cluster.apply_as_operator(execute());
    let names_n2 = |refusal: &Refusal| match refusal {
        Refusal::NotReady { blocked } => blocked[0].detail.contains(name(2).as_str()),
        _ => false,
    };
    assert!(refused.as_ref().is_err_and(names_n2), "{refused:?}");
    assert_eq!(cluster.status(), Status::Pending);
}

/// An operator's hold blocks all disruption, even without a new release. The grant is the leader's
/// decision to restart the node, and `Gate::Hold` is the check that blocks it.
#[test]
fn hold_blocks_restart() {
    let mut cluster = TestCluster::with_nodes(3);
    cluster.apply_as_operator(create_restart_plan()).unwrap();
    cluster.apply_as_operator(execute()).unwrap();
    for number in 1..=3 {
        let rollback_target = old_binary();
        let report = Report::Preflight { rollback_target };
        cluster.report(number, report).unwrap();
        cluster
            .report_result(number, IntentResult::Staged, false)
            .unwrap();
    }
    let hold = HoldRolls { ttl_ms: 60_000 };
    cluster.apply_as_operator(Command::HoldRolls(hold)).unwrap();
    let grant = cluster.grant(2, Purpose::Update, &[]);
    assert_eq!(cluster.blocking_gate(grant), Some(Gate::Hold));
}
