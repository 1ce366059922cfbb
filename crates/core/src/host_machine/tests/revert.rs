//! Tests failures during a revert, which returns a node to rotation unchanged. A failing effect is
//! retried a few times, the answer is reported anyway, and cleanup finishes later.
//!
//! An *answer* is the result that the host reports for its assigned work. The `true` in
//! `rollback(true)` means that the node was unhealthy when the rollback was granted.

use super::harness::{Harness, new, rollback, update};
use crate::base::limits::RECONNECT_GRACE;
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind, Input};

fn failing(name: &'static str, times: usize) -> Vec<(&'static str, Failure)> {
    vec![(name, Failure::new(FailureKind::Transient, "no")); times]
}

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
    rig.now.ms += 5;
    rig.release();
    assert_eq!(rig.finish(), IntentResult::Recovered);
    assert_eq!((rig.starts, rig.running), (0, Some(new().digest)));
    rig
}

#[test]
fn failing_undrain_does_not_block_answer() {
    let mut rig = Harness::new();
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
    let healthy_since_ms = rig.host.memory.healthy_since_ms.expect("it healed");
    rig.now.ms = healthy_since_ms + RECONNECT_GRACE.0 - 1;
    rig.send(Input::Tick);
    assert!(!rig.effects.contains(&"undrain") && !rig.ready);
    rig.now.ms += 1;
    rig.send(Input::Tick);
    assert!(rig.effects.contains(&"undrain"));
    rig.run_for(250);
    rig.assert_clean();
}
