//! Tests an operator's stop of the database during a plan.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::{IntentResult, Notice};
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, new, old, rollback, update};

/// Returns a host whose database was stopped a minute ago, during `step` of an update.
fn stopped_in(step: Step, is_requested: bool) -> Harness {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    while harness.host.ledger.step() != Some(step) {
        assert_eq!(harness.applied.result, None, "{step} should be reached");
        harness.run_for(250);
    }
    stop(&mut harness, is_requested);
    harness.run_for(60_000);
    harness
}

fn stop(harness: &mut Harness, is_requested: bool) {
    harness.model.running = None;
    harness.manager.stopped_by_operator = true;
    harness.manager.is_stop_requested = is_requested;
}

fn start(harness: &mut Harness) {
    harness.model.running = Some(new().digest);
    harness.model.pid += 1;
    harness.manager = Default::default();
}

fn external_changes(harness: &Harness) -> usize {
    let notices = harness.notices().into_iter();
    notices
        .filter(|it| matches!(it, Notice::ExternalChange { .. }))
        .count()
}

fn assert_health_gate_fails(harness: &mut Harness) {
    let answer = harness.finish();
    let IntentResult::Failed { class, .. } = &answer else {
        panic!("the update should fail: {answer:?}");
    };
    assert_eq!(*class, Class::HealthGateFailed);
}

#[test]
fn update_waits_for_the_operator_to_start_the_database() {
    for step in [Step::Verifying, Step::Rejoining, Step::Soaking] {
        let mut harness = stopped_in(step, true);
        harness.crash();
        harness.run_for(10_000);
        assert_eq!(harness.applied.result, None, "{step}");
        assert_eq!(external_changes(&harness), 1, "{step}");
        start(&mut harness);
        let answer = harness.finish();
        assert!(matches!(answer, IntentResult::Updated { .. }), "{answer:?}");
        assert_eq!(harness.start_count, 1, "{step}");
        assert_eq!(harness.host.ledger.crash_count(), 0, "{step}");
    }
}

#[test]
fn stop_that_outlasts_the_health_grace_does_not_fail_the_update() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    while harness.host.ledger.step() != Some(Step::Soaking) {
        harness.run_for(250);
    }
    harness.unhealthy.insert(new().digest);
    harness.manager.is_stop_requested = true;
    harness.run_for(Harness::deadlines().verify.0 * 2);
    assert_eq!(harness.applied.result, None);
    assert_eq!(external_changes(&harness), 1);

    harness.unhealthy.clear();
    start(&mut harness);
    let answer = harness.finish();
    assert!(matches!(answer, IntentResult::Updated { .. }), "{answer:?}");
}

#[test]
fn stopped_node_can_be_rolled_back() {
    let mut harness = stopped_in(Step::Soaking, true);
    harness.apply_intent(rollback(true));
    harness.finish();
    assert_eq!(harness.model.running, Some(old().digest));
    assert!(!harness.host.ledger.is_stopped_on_request());
}

#[test]
fn clean_exit_without_a_request_fails_the_update() {
    let mut harness = stopped_in(Step::Soaking, false);
    assert_health_gate_fails(&mut harness);
    assert_eq!(external_changes(&harness), 0);
}

#[test]
fn release_that_stays_unhealthy_after_the_start_fails() {
    let mut harness = stopped_in(Step::Soaking, true);
    harness.unhealthy.insert(new().digest);
    start(&mut harness);
    harness.run_for(Harness::deadlines().verify.0 - 1_000);
    assert_eq!(harness.applied.result, None);
    assert_health_gate_fails(&mut harness);
}

#[test]
fn stop_of_an_updated_node_is_reported_only_while_its_plan_is_active() {
    for is_plan_active in [true, false] {
        let mut harness = Harness::new();
        harness.apply_intent(update());
        harness.finish();
        harness.applied.is_plan_active = is_plan_active;
        stop(&mut harness, true);
        harness.run_for(10_000);
        assert_eq!(external_changes(&harness), usize::from(is_plan_active));
        assert_eq!(harness.host.ledger.is_stopped_on_request(), is_plan_active);
    }
}
