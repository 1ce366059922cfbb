//! Tests drain plans, which keep a node out of rotation during host maintenance.
//!
//! The leader grants the drain, and the host then obtains a permit to perform it. A node holds a
//! slot while it counts against `max_unavailable`. In `report_result`, `false` means that the host
//! did not restart the database.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::{Kind, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{Command, Purpose, RollBackPlan, Tick, UndrainNode};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{PLAN, TestCluster, execute, name, spec};

const HOUR: u64 = 3_600_000;

/// Returns a cluster in which `n2` is drained.
fn drained() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(3);
    let drain_spec = Spec {
        release: None,
        drain_ms: Some(HOUR),
        nodes: Some([name(2)].into()),
        ..spec(Strategy::default())
    };
    cluster
        .apply_as_operator(Command::CreatePlan(drain_spec))
        .unwrap();
    cluster.apply_as_operator(execute()).unwrap();
    assert_eq!(cluster.plan().kind, Kind::Drain);
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    assert_eq!(cluster.node(2).intent.as_ref().unwrap().goal, Goal::Drain);
    cluster.permit(2, PermitKind::Drain).unwrap();
    cluster.report(2, Report::Entered(Step::Drained)).unwrap();
    cluster
}

#[test]
fn most_severe_outlook_is_recorded() {
    let loss = Some(Outlook::RebootMayLoseData);
    let mut cluster = drained();
    for outlook in [loss, Some(Outlook::RebootKeepsData), None] {
        let node = cluster.node(2);
        let observation = Observation {
            node: name(2),
            generation: node.generation,
            sequence: node.sequence + 1,
            database: node.database.clone(),
            report: Report::Data {
                notes: vec!["any wording".to_owned()],
                kinds: Vec::new(),
                pause: false,
            },
            outlook,
        };
        cluster
            .apply_as_member(2, Command::Observe(observation))
            .unwrap();
        assert_eq!(cluster.progress(2).outlook, loss);
    }
}

#[test]
fn drain_lasts_until_host_reports_undrained() {
    let mut cluster = drained();
    // Advance the wall clock by the whole duration of the drain, one second at a time.
    for _ in 0..3_600 {
        cluster.wall_ms += 1_000;
        let tick = Tick { previous_ms: 1 };
        cluster.apply_as_leader(Command::Tick(tick));
    }
    assert_eq!(
        (cluster.status(), cluster.holds_slot(2)),
        (Status::InProgress, true)
    );
    cluster
        .report_result(2, IntentResult::Undrained, false)
        .unwrap();
    assert_eq!(
        (cluster.status(), cluster.holds_slot(2)),
        (Status::Completed, false)
    );
}

#[test]
fn undrain_ends_or_extends_drain() {
    let mut cluster = drained();
    let undrain = |number, after_ms| {
        let node = name(number);
        Command::UndrainNode(UndrainNode { node, after_ms })
    };
    let node = name(3);
    assert_eq!(
        cluster.apply_as_operator(undrain(3, 0)),
        Err(Refusal::NotDrained { node })
    );
    // A delay moves the expiry on both replicated clocks: run time and wall time.
    cluster.apply_as_operator(undrain(2, 3_600_000)).unwrap();
    let expiry = cluster.plan().drain_expiry.unwrap();
    assert_eq!(expiry.run_ms, cluster.state.run_ms() + 3_600_000);
    assert_eq!(expiry.wall_ms, cluster.state.head.clock.wall_ms + 3_600_000);
    // Without a delay, the drain expires immediately.
    cluster.apply_as_operator(undrain(2, 0)).unwrap();
    assert_eq!(cluster.plan().drain_expiry.unwrap().run_ms, 0);
}

/// A drain has nothing to roll back, and the host has already returned the node to rotation.
#[test]
fn failed_drain_fails_plan() {
    let mut cluster = drained();
    let (plan, nodes) = (PLAN, None);
    let rollback = cluster.apply_as_operator(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }));
    assert!(
        matches!(rollback, Err(Refusal::WrongStatus { .. })),
        "{rollback:?}"
    );
    let failed = IntentResult::Failed {
        step: Step::Draining,
        class: Class::DrainFailed,
        detail: "no answer".to_owned(),
    };
    cluster.report_result(2, failed, false).unwrap();
    assert_eq!(
        (cluster.status(), cluster.holds_slot(2)),
        (Status::Failed, false)
    );
}
