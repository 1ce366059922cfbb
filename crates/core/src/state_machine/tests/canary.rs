//! Tests canary updates, in which the first nodes run a release and an operator decides whether the
//! others follow.

use crate::base::failure::Class;
use crate::plans::gates::Gate;
use crate::plans::plan::{Canary, Status};
use crate::plans::strategy::{OnNodeFailure, Strategy};
use crate::state_machine::commands::{Command, FailNode, Purpose, ResumePlan};
use crate::state_machine::test_log::{Log, PLAN, healthy, new};

/// Returns a plan that is paused after updating its canary, `n2`.
fn waits() -> Log {
    let mut log = Log::rolling(
        3,
        Strategy {
            canary: 1,
            ..Strategy::default()
        },
    );
    log.update(2);
    assert!(matches!(log.status(), Status::Paused { .. }));
    assert_eq!(log.plan().canary, Canary::Waits);
    assert!(log.is_stale(log.grant(3, Purpose::Update, &[])));
    log
}

#[test]
fn the_others_follow_when_somebody_says_so_and_it_waits_once() {
    let mut log = waits();
    let (plan, direction) = (PLAN, None);
    log.order(Command::ResumePlan(ResumePlan { plan, direction }))
        .unwrap();
    log.update(3);
    assert_eq!(log.status(), Status::InProgress);
}

fn falls_ill(log: &mut Log) {
    log.node(2).database = healthy(new());
    log.node(2).database.healthy = false;
    let seen_run_ms = Some(log.progress(2).since_run_ms);
    let failed = FailNode {
        plan: PLAN,
        node: crate::state_machine::test_log::name(2),
        after: log.generation(2),
        class: Class::HealthGateFailed,
        detail: "it answers 503".to_owned(),
        seen_run_ms,
    };
    log.lead(Command::FailNode(failed));
}

#[test]
fn one_that_falls_ill_and_may_not_go_back_is_not_called_well() {
    let mut log = waits();
    log.plan().strategy.on_node_failure = OnNodeFailure::Pause;
    falls_ill(&mut log);
    assert_eq!(
        log.plan().detail.as_deref(),
        Some("n2 failed: it answers 503")
    );
}

#[test]
fn one_that_falls_ill_while_it_is_looked_at_goes_back_by_itself() {
    let mut log = waits();
    falls_ill(&mut log);
    assert_eq!(log.status(), Status::RollingBack);
}

#[test]
fn no_other_node_goes_beside_the_first_though_two_may_be_down() {
    let mut log = Log::rolling(
        5,
        Strategy {
            canary: 1,
            max_unavailable: 2,
            ..Strategy::default()
        },
    );
    log.works(2);
    let second = log.grant(3, Purpose::Update, &[]);
    assert_eq!(log.shut(second.clone()), Some(Gate::Slot));
    log.plan().canary = Canary::Passed;
    log.lead(second);
}
