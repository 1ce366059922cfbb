//! Tests maintenance windows, which limit the hours in which a plan updates nodes.

use crate::plans::gates::Gate;
use crate::plans::plan::Status;
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{Command, OverrideGate, Purpose, RollBackPlan, Tick};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{Log, PLAN, spec};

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

fn rolling_at(ms: u64) -> Log {
    let mut log = Log::rolling(3, nightly());
    log.wall_ms = MONDAY + ms;
    log.lead(Command::Tick(Tick { previous_ms: 1 }));
    log
}

fn shut(log: &mut Log, number: u64) -> Option<Gate> {
    let grant = log.grant(number, Purpose::Update, &[]);
    log.shut(grant)
}

#[test]
fn nodes_are_taken_within_it_and_back_when_it_ends() {
    assert_eq!(shut(&mut rolling_at(HOUR), 2), Some(Gate::Window));
    assert_eq!(shut(&mut rolling_at(2 * HOUR), 2), None);
    // Each node needs 47 seconds, so the plan's three do not fit into the last two minutes.
    let late = 4 * HOUR - 2 * MINUTE;
    assert_eq!(shut(&mut rolling_at(late), 2), Some(Gate::Window));
    let mut log = rolling_at(2 * HOUR);
    log.update(2);
    log.wall_ms = MONDAY + late;
    assert_eq!(
        shut(&mut log, 3),
        None,
        "a started plan only needs time for the next node"
    );
    log.wall_ms = MONDAY + 4 * HOUR - MINUTE / 2;
    assert_eq!(shut(&mut log, 3), Some(Gate::Window));
}

#[test]
fn it_waits_for_days_and_goes_back_at_any_hour() {
    let mut log = rolling_at(2 * HOUR);
    log.update(2);
    log.wall_ms = MONDAY + 5 * HOUR;
    log.state.head.clock.run_ms += 2 * log.plan().strategy.progress_deadline.0;
    log.lead(Command::Tick(Tick { previous_ms: 1 }));
    assert_eq!(log.status(), Status::InProgress);
    let (plan, nodes) = (PLAN, None);
    log.order(Command::RollBackPlan(RollBackPlan {
        plan,
        nodes,
        data: Default::default(),
    }))
    .unwrap();
    log.lead(log.grant(2, Purpose::Rollback { marked: false }, &[]));
}

#[test]
fn a_person_may_have_it_go_on_past_its_hours_and_not_past_quorum() {
    let mut log = rolling_at(HOUR);
    let override_gate = |gate, withdrawn| {
        let plan = PLAN;
        Command::OverrideGate(OverrideGate {
            plan,
            gate,
            withdrawn,
        })
    };
    let pass = |gate| override_gate(gate, false);
    log.order(pass(Gate::Window)).unwrap();
    assert_eq!(log.order(pass(Gate::Window)), Ok(Reply::Unchanged));
    assert_eq!(shut(&mut log, 2), None);
    let heed = || override_gate(Gate::Window, true);
    log.order(heed()).unwrap();
    assert_eq!(log.order(heed()), Ok(Reply::Unchanged));
    assert_eq!(shut(&mut log, 2), Some(Gate::Window));
    let gate = Gate::Databases;
    assert_eq!(log.order(pass(gate)), Err(Refusal::GateNeeded { gate }));
}

#[test]
fn one_that_no_node_could_use_is_refused() {
    let log = Log::of(3);
    let strategy = Strategy {
        window: Some("daily 02:00-02:00".parse().unwrap()),
        ..Strategy::default()
    };
    let asked = |strategy| Command::CreatePlan(spec(strategy));
    assert!(log.again().order(asked(strategy)).is_ok(), "a whole day");
    let mut short = nightly();
    short.deadlines.soak.0 = 3 * HOUR;
    let refused = log.again().order(asked(short)).err();
    assert!(
        matches!(refused, Some(Refusal::WindowTooShort { .. })),
        "{refused:?}"
    );
}
