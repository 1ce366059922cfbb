//! Tests failures during a *revert*, which abandons an update and returns the node to rotation
//! unchanged. A failing operation is tried three times, the result (the *answer*) is reported
//! anyway, and cleanup finishes later. Also tests when a node that failed its update may serve
//! again.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node.

use super::harness::{Harness, new, rollback, update};
use crate::base::limits::RECONNECT_GRACE;
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind, Input};

/// Returns `times` transient failures of the named operation.
fn failing(name: &'static str, times: usize) -> Vec<(&'static str, Failure)> {
    vec![(name, Failure::new(FailureKind::Transient, "no")); times]
}

/// Returns how often the named operation ran.
fn count(rig: &Harness, name: &str) -> usize {
    rig.effects.iter().filter(|effect| **effect == name).count()
}

/// Runs a rollback of an unhealthy node that recovers just after the swap, and injects `failures`
/// into the resulting revert.
fn recovered_after_swap(failures: Vec<(&'static str, Failure)>) -> Harness {
    let mut rig = Harness::new();
    (rig.running, rig.installed) = (Some(new().digest), new().digest);
    rig.unhealthy.insert(new().digest);
    rig.crash();
    rig.run_for(1_000);
    rig.hold("swap");
    rig.apply_intent(rollback(true));
    while !rig.effects.contains(&"swap") {
        rig.run_for(250);
    }
    rig.unhealthy.clear();
    rig.failures = failures;
    rig.effects.clear();
    // Let time pass, so that the last unhealthy probe predates the end of the swap.
    rig.now.ms += 5;
    rig.release();
    assert_eq!(rig.finish(), IntentResult::Recovered);
    assert_eq!((rig.starts, rig.running), (0, Some(new().digest)));
    rig
}

#[test]
fn failing_undrain_does_not_block_answer() {
    let mut rig = Harness::new();
    // The failed flush causes the revert. Its three undrains fail, and so does the first one of the
    // cleanup.
    rig.failures = failing("undrain", 4);
    rig.failures.extend(failing("flush", 1));
    rig.apply_intent(update());
    while rig.applied.result.is_none() {
        assert!(count(&rig, "undrain") <= 3);
        rig.run_for(250);
    }
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }) && !rig.passed_commit_point());
    assert!(rig.drained && rig.ready);
    rig.run_for(2_000);
    assert_eq!(count(&rig, "undrain"), 5);
    rig.assert_clean();
}

#[test]
fn failed_prepare_skips_swap_and_start() {
    let rig = recovered_after_swap(failing("prepare", 3));
    assert_eq!(
        rig.effects,
        [
            "prepare",
            "prepare",
            "prepare",
            "remove_prepared",
            "undrain"
        ]
    );
    assert!(rig.ready && !rig.drained && rig.prepared.is_none());
}

#[test]
fn failing_supervisor_does_not_block_answer() {
    let rig = recovered_after_swap(failing("start", 9));
    assert_eq!(count(&rig, "start"), 3);
    rig.assert_clean();
}

#[test]
fn unhealthy_node_stays_drained_after_plan_ends() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.applied.is_plan_active = false;
    let effect_count = rig.effects.len();
    rig.run_for(60_000);
    assert_eq!((rig.effects.len(), rig.ready), (effect_count, false));
    rig.unhealthy.clear();
    rig.run_for(1_000);
    rig.assert_clean();
}

#[test]
fn recovered_node_waits_for_rollback_before_serving() {
    let mut rig = Harness::new();
    rig.unhealthy.insert(new().digest);
    rig.apply_intent(update());
    assert!(matches!(rig.finish(), IntentResult::Failed { .. }));
    rig.unhealthy.clear();
    rig.run_for(250);
    let healthy_since_ms = rig
        .host
        .memory
        .healthy_since_ms
        .expect("the database should be healthy");
    // The node returns to rotation exactly `RECONNECT_GRACE` after it became healthy.
    rig.now.ms = healthy_since_ms + RECONNECT_GRACE.0 - 1;
    rig.send(Input::Tick);
    assert!(!rig.effects.contains(&"undrain") && !rig.ready);
    rig.now.ms += 1;
    rig.send(Input::Tick);
    assert!(rig.effects.contains(&"undrain"));
    rig.run_for(250);
    rig.assert_clean();
}
