//! Tests update windows, which limit the hours in which a plan updates nodes. A `Gate` is a safety
//! check that can block a node's update.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{Command, OverrideGate, Purpose, RollBackPlan, Tick};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{PLAN, TestCluster, spec};

/// Monday, 21 December 2026, 00:00.
const MONDAY: u64 = 1_797_811_200_000;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn nightly() -> Strategy {
    Strategy {
        window: Some("daily 02:00-04:00".parse().unwrap()),
        ..Strategy::default()
    }
}

/// Returns a plan with the nightly window, at this time after midnight on Monday.
fn rolling_at(time_of_day_ms: u64) -> TestCluster {
    let mut cluster = TestCluster::rolling(3, nightly());
    cluster.wall_ms = MONDAY + time_of_day_ms;
    cluster.apply_as_leader(Command::Tick(Tick { previous_ms: 1 }));
    cluster
}

/// Returns the check, if any, that would block the leader from starting this node's update.
fn blocking_gate(cluster: &mut TestCluster, number: u64) -> Option<Gate> {
    let grant = cluster.grant(number, Purpose::Update, &[]);
    cluster.blocking_gate(grant)
}

#[test]
fn update_must_fit_inside_window() {
    assert_eq!(blocking_gate(&mut rolling_at(HOUR), 2), Some(Gate::Window));
    assert_eq!(blocking_gate(&mut rolling_at(2 * HOUR), 2), None);
    // Each node needs 47 seconds, so the plan's three do not fit into the last two minutes.
    let late = 4 * HOUR - 2 * MINUTE;
    assert_eq!(blocking_gate(&mut rolling_at(late), 2), Some(Gate::Window));
    let mut cluster = rolling_at(2 * HOUR);
    cluster.update(2);
    cluster.wall_ms = MONDAY + late;
    assert_eq!(
        blocking_gate(&mut cluster, 3),
        None,
        "a started plan only needs time for the next node"
    );
    cluster.wall_ms = MONDAY + 4 * HOUR - MINUTE / 2;
    assert_eq!(blocking_gate(&mut cluster, 3), Some(Gate::Window));
}

#[test]
fn closed_window_suspends_deadline_and_allows_rollback() {
    let mut cluster = rolling_at(2 * HOUR);
    cluster.update(2);
    // Move past the window and past the progress deadline, which is measured in `run_ms`.
    cluster.wall_ms = MONDAY + 5 * HOUR;
    cluster.state.head.clock.run_ms += 2 * cluster.plan().strategy.progress_deadline.0;
    cluster.apply_as_leader(Command::Tick(Tick { previous_ms: 1 }));
    assert_eq!(cluster.status(), Status::InProgress);
    let (plan, nodes) = (PLAN, None);
    cluster
        .apply_as_operator(Command::RollBackPlan(RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }))
        .unwrap();
    cluster.apply_as_leader(cluster.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: false,
        },
        &[],
    ));
}

#[test]
fn window_can_be_overridden_but_databases_gate_cannot() {
    let mut cluster = rolling_at(HOUR);
    let override_gate = |gate, withdrawn| {
        let plan = PLAN;
        Command::OverrideGate(OverrideGate {
            plan,
            gate,
            withdrawn,
        })
    };
    let enable_override = |gate| override_gate(gate, false);
    cluster
        .apply_as_operator(enable_override(Gate::Window))
        .unwrap();
    assert_eq!(
        cluster.apply_as_operator(enable_override(Gate::Window)),
        Ok(Reply::Unchanged)
    );
    assert_eq!(blocking_gate(&mut cluster, 2), None);
    let withdraw = || override_gate(Gate::Window, true);
    cluster.apply_as_operator(withdraw()).unwrap();
    assert_eq!(cluster.apply_as_operator(withdraw()), Ok(Reply::Unchanged));
    assert_eq!(blocking_gate(&mut cluster, 2), Some(Gate::Window));
    // The check that enough databases are healthy cannot be overridden.
    let gate = Gate::Databases;
    assert_eq!(
        cluster.apply_as_operator(enable_override(gate)),
        Err(Refusal::GateNeeded { gate })
    );
}

#[test]
fn window_too_short_for_one_node_is_rejected() {
    let cluster = TestCluster::with_nodes(3);
    let strategy = Strategy {
        window: Some("daily 02:00-02:00".parse().unwrap()),
        ..Strategy::default()
    };
    let create = |strategy| Command::CreatePlan(spec(strategy));
    assert!(
        cluster.fork().apply_as_operator(create(strategy)).is_ok(),
        "equal start and end times should mean the whole day"
    );
    let mut short = nightly();
    // The soak, the observation period after each update, is longer than the two-hour window.
    short.deadlines.soak.0 = 3 * HOUR;
    let refused = cluster.fork().apply_as_operator(create(short)).err();
    assert!(
        matches!(refused, Some(Refusal::WindowTooShort { .. })),
        "{refused:?}"
    );
}
