//! Tests failures during a revert, which abandons an update and returns the node to rotation
//! unchanged. A failing operation is tried three times, the result is reported anyway, and cleanup
//! finishes later. Also tests when a node that failed its update may serve again.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(true)` is the rollback of an unhealthy node.

use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{Harness, binary, new, rollback, update};
use crate::host_machine::{Failure, FailureKind, Input};

/// Returns `times` transient failures of the named operation.
fn transient_failures(name: &'static str, times: usize) -> Vec<(&'static str, Failure)> {
    vec![(name, Failure::new(FailureKind::Transient, "no")); times]
}

/// Returns how often the named operation ran.
fn count(harness: &Harness, name: &str) -> usize {
    harness
        .effects
        .iter()
        .filter(|effect| **effect == name)
        .count()
}

/// Runs a rollback of an unhealthy node that recovers just after the swap, and injects `failures`
/// into the resulting revert.
fn recovered_after_swap(failures: Vec<(&'static str, Failure)>) -> Harness {
    let mut harness = Harness::new();
    (harness.model.running, harness.model.installed) = (Some(new().digest), new().digest);
    harness.unhealthy.insert(new().digest);
    harness.crash();
    harness.run_for(1_000);
    harness.hold("swap");
    harness.apply_intent(rollback(true));
    while !harness.effects.contains(&"swap") {
        harness.run_for(250);
    }
    harness.unhealthy.clear();
    harness.failures = failures;
    harness.effects.clear();
    // Let time pass, so that the last unhealthy probe predates the end of the swap.
    harness.now.ms += 5;
    harness.release();
    assert_eq!(harness.finish(), IntentResult::Recovered);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (0, Some(new().digest))
    );
    harness
}

#[test]
fn failing_undrain_does_not_block_answer() {
    let mut harness = Harness::new();
    // The failed flush causes the revert. Its three undrains fail, and so does the first one of the
    // cleanup.
    harness.failures = transient_failures("undrain", 4);
    harness.failures.extend(transient_failures("flush", 1));
    harness.apply_intent(update());
    while harness.applied.result.is_none() {
        assert!(count(&harness, "undrain") <= 3);
        harness.run_for(250);
    }
    assert!(
        matches!(harness.finish(), IntentResult::Failed { .. }) && !harness.passed_commit_point()
    );
    assert!(harness.model.drained && harness.ready);
    harness.run_for(2_000);
    assert_eq!(count(&harness, "undrain"), 5);
    harness.assert_clean();
}

#[test]
fn failed_prepare_skips_swap_and_start() {
    let harness = recovered_after_swap(transient_failures("prepare", 3));
    assert_eq!(
        harness.effects,
        [
            "prepare",
            "prepare",
            "prepare",
            "remove_prepared",
            "undrain"
        ]
    );
    assert!(harness.ready && !harness.model.drained && harness.model.prepared.is_none());
}

#[test]
fn failing_supervisor_does_not_block_answer() {
    let harness = recovered_after_swap(transient_failures("start", 9));
    assert_eq!(count(&harness, "start"), 3);
    harness.assert_clean();
}

#[test]
fn unhealthy_node_stays_drained_after_plan_ends() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.applied.is_plan_active = false;
    let effect_count = harness.effects.len();
    harness.run_for(60_000);
    assert_eq!(
        (harness.effects.len(), harness.ready),
        (effect_count, false)
    );
    harness.unhealthy.clear();
    harness.run_for(1_000);
    harness.assert_clean();
}

#[test]
fn recovered_node_waits_for_rollback_before_serving() {
    let mut harness = Harness::new();
    harness.unhealthy.insert(new().digest);
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.unhealthy.clear();
    harness.run_for(250);
    let healthy_since_ms = harness
        .host
        .memory
        .health
        .healthy_since_ms()
        .expect("the database should be healthy");
    // The node returns to rotation exactly `RECONNECT_GRACE` after it became healthy.
    harness.now.ms = healthy_since_ms + RECONNECT_GRACE.0 - 1;
    harness.send(Input::Tick);
    assert!(!harness.effects.contains(&"undrain") && !harness.ready);
    harness.now.ms += 1;
    harness.send(Input::Tick);
    assert!(harness.effects.contains(&"undrain"));
    harness.run_for(250);
    harness.assert_clean();
}

#[test]
fn binary_is_prepared_again_after_staging_replaces_it() {
    let mut harness = Harness::new();
    harness.failures = transient_failures("remove_prepared", 1_000);
    harness.apply_intent(update());
    while harness.model.prepared.is_none() {
        harness.run_for(250);
    }
    harness.apply_intent(Goal::Stage {
        target: binary("1.2.0"),
        url: Some("http://origin/db".to_owned()),
        allow_drift: false,
        back_up_data: false,
    });
    assert_eq!(harness.finish(), IntentResult::Staged);
    assert_eq!(harness.model.prepared, Some(binary("1.2.0").digest));
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
}
