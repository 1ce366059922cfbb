//! Tests how a host detects and handles a database that crashes repeatedly.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node,
//! and `rollback(false)` that of a healthy one.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{Harness, new, old, rollback, update};

/// Simulates a crash that the supervisor repairs, which shows as a new PID.
fn crash_database(harness: &mut Harness) {
    harness.model.pid += 1;
    harness.run_for(1_000);
}

fn run_until_started(harness: &mut Harness, digest: Digest) {
    while harness.model.running != Some(digest) {
        harness.run_for(250);
    }
}

fn fail_update_with_crashes(harness: &mut Harness) {
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    run_until_started(harness, new().digest);
    harness.run_for(500);
    (0..3).for_each(|_| crash_database(harness));
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
}

fn is_healthy(harness: &Harness) -> bool {
    let probe = harness.host.memory.probe.as_ref();
    probe.is_some_and(|probe| probe.database.healthy)
}

#[test]
fn two_crashes_in_a_minute_mark_database_unhealthy() {
    let mut harness = Harness::new();
    crash_database(&mut harness);
    assert!(is_healthy(&harness), "one crash is not a crash loop");
    crash_database(&mut harness);
    assert!(
        !is_healthy(&harness) && harness.ready,
        "a crash-looping database should be unhealthy but stay in rotation"
    );
    // The database is healthy again once it has stayed up for a minute.
    harness.run_for(50_000);
    assert!(!is_healthy(&harness));
    harness.run_for(12_000);
    assert!(is_healthy(&harness));
    harness.run_for(60_000);
    crash_database(&mut harness);
    assert!(is_healthy(&harness), "old crashes should not count");
}

#[test]
fn restarts_on_request_are_no_crash_loop() {
    let mut harness = Harness::new();
    harness.manager.started_on_request = true;
    (0..2).for_each(|_| crash_database(&mut harness));
    assert!(is_healthy(&harness));
}

#[test]
fn three_crashes_fail_verification_immediately() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    run_until_started(&mut harness, new().digest);
    harness.run_for(500);
    let start_ms = harness.now.ms;
    (0..3).for_each(|_| crash_database(&mut harness));
    let answer = harness.finish();
    assert!(
        matches!(&answer, IntentResult::Failed { class: Class::HealthGateFailed, detail, .. } if detail.contains("3 times")),
        "{answer:?}"
    );
    assert!(
        harness.now.ms - start_ms < 5_000,
        "verification should fail well before its timeout"
    );
}

/// The process exits too quickly for any probe to see it. Without the manager's count, the node
/// would stay drained until the verify timeout.
#[test]
fn manager_restart_count_fails_verification() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    run_until_started(&mut harness, new().digest);
    let start_ms = harness.now.ms;
    harness.model.running = None;
    // The count includes earlier crashes of the old binary.
    for restarts in 7..12 {
        harness.manager.restarts = restarts;
        harness.run_for(500);
    }
    let answer = harness.finish();
    assert!(
        matches!(&answer, IntentResult::Failed { class: Class::HealthGateFailed, detail, .. } if detail.contains("3 times")),
        "{answer:?}"
    );
    assert!(
        harness.now.ms - start_ms < 5_000,
        "verification should fail well before its timeout"
    );
}

/// The new release's crashes must not count against the old binary. Otherwise a rollback with a
/// short verify timeout would fail after a release that crash-loops.
#[test]
fn crashes_of_release_do_not_fail_rollback() {
    let mut harness = Harness::new();
    fail_update_with_crashes(&mut harness);
    let start_ms = harness.now.ms;
    harness.apply_intent(rollback(true));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    assert!(harness.now.ms - start_ms < 30_000);
}

/// Clients wait during verification, so it must not wait out the crash loop of an earlier process.
#[test]
fn earlier_crashes_do_not_delay_a_second_attempt() {
    let mut harness = Harness::new();
    fail_update_with_crashes(&mut harness);
    harness.apply_intent(rollback(true));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));

    harness.unhealthy.clear();
    harness.apply_intent(update());
    run_until_started(&mut harness, new().digest);
    harness.run_for(2_000);
    assert!(is_healthy(&harness));
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}

#[test]
fn earlier_crashes_do_not_delay_a_rollback() {
    let mut harness = Harness::new();
    (0..2).for_each(|_| crash_database(&mut harness));
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));

    harness.apply_intent(rollback(false));
    run_until_started(&mut harness, old().digest);
    harness.run_for(2_000);
    assert!(is_healthy(&harness));
}

#[test]
fn planned_restarts_do_not_count() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    harness.apply_intent(rollback(false));
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    assert!(harness.host.memory.restarts.is_empty());
}

#[test]
fn exit_without_a_restart_fails_verification_unless_the_host_rebooted() {
    for has_rebooted in [false, true] {
        let mut harness = Harness::new();
        harness.unhealthy.insert(new().digest);
        harness.apply_intent(update());
        run_until_started(&mut harness, new().digest);
        harness.model.running = None;
        if has_rebooted {
            harness.now.boot = Digest::of(b"next boot");
            harness.crash();
        }
        harness.run_for(Harness::deadlines().health_grace.0 + 1_000);
        assert_eq!(harness.applied.result.is_none(), has_rebooted);
    }
}
