//! Tests that a host's update survives daemon crashes, reboots and lost reports. After a crash
//! before or after any effect, the work resumes at the same step, and no step takes effect twice.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(false)` is the rollback of a healthy node.

use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{IntentResult, Notice};
use aegis_updates_model::plans::progress::Step;

use super::harness::{CrashPoint, Harness, new, old, rollback, stage, update};
use crate::host_machine::Effect;

/// The effects of an update, up to the start of the new process.
const EFFECTS: [&str; 9] = [
    "drain",
    "wait_drained",
    "flush",
    "back_up",
    "prepare",
    "swap",
    "stop",
    "ask_peers",
    "start",
];

#[test]
fn update_resumes_after_crash_at_any_effect() {
    for effect in EFFECTS {
        for crash_point in [CrashPoint::Before, CrashPoint::After] {
            let mut harness = Harness::new();
            harness.crash_at = Some((effect, crash_point));
            harness.apply_intent(update());
            let answer = harness.finish();
            assert!(
                matches!(answer, IntentResult::Updated { .. }),
                "{effect} {crash_point:?}: {answer:?}"
            );
            assert_eq!(
                harness.crash_at, None,
                "the crash at {effect} should have happened"
            );
            assert_eq!(harness.start_count, 1, "{effect} {crash_point:?}");
            assert_eq!(harness.model.running, Some(new().digest));
            assert_eq!(
                harness.notices(),
                Vec::<&Notice>::new(),
                "{effect} {crash_point:?}"
            );
            assert_eq!(
                harness.entered_steps(),
                Step::GRANTED_STEPS,
                "{effect} {crash_point:?}"
            );
            harness.assert_clean();
        }
    }
}

#[test]
fn revert_resumes_after_crash() {
    for effect in ["remove_prepared", "undrain"] {
        for crash_point in [CrashPoint::Before, CrashPoint::After] {
            let mut harness = Harness::new();
            // Without a restart permit, the update times out and the host reverts.
            harness.allowed_permits.remove(&PermitKind::Restart);
            harness.crash_at = Some((effect, crash_point));
            harness.apply_intent(update());
            let answer = harness.finish();
            assert!(
                matches!(answer, IntentResult::GrantReturned { .. }),
                "{answer:?}"
            );
            assert_eq!(
                harness.crash_at, None,
                "the crash at {effect} should have happened"
            );
            harness.assert_clean();
        }
    }
}

#[test]
fn rollback_resumes_after_crash() {
    for effect in ["prepare", "swap", "stop", "start", "undrain"] {
        for crash_point in [CrashPoint::Before, CrashPoint::After] {
            let mut harness = Harness::new();
            harness.apply_intent(update());
            harness.finish();
            harness.start_count = 0;
            harness.crash_at = Some((effect, crash_point));
            harness.apply_intent(rollback(false));
            let answer = harness.finish();
            assert!(
                matches!(answer, IntentResult::RolledBack { .. }),
                "{answer:?}"
            );
            assert_eq!(
                harness.crash_at, None,
                "the crash at {effect} should have happened"
            );
            assert_eq!(
                (harness.start_count, harness.model.running),
                (1, Some(old().digest)),
                "{effect}"
            );
            harness.assert_clean();
        }
    }
}

#[test]
fn update_finishes_despite_repeated_crashes() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    for _ in 0..200 {
        if harness.applied.result.is_some() {
            break;
        }
        harness.crash();
        harness.run_for(4_000);
    }
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    assert_eq!(harness.start_count, 1);
    harness.assert_clean();
}

#[test]
fn daemon_restart_does_not_affect_database() {
    let mut harness = Harness::new();
    for _ in 0..20 {
        harness.crash();
        harness.run_for(1_000);
    }
    assert_eq!((harness.model.pid, harness.effects.len()), (1, 0));
    assert_eq!(harness.notices(), Vec::<&Notice>::new());
}

#[test]
fn reboot_invalidates_permit_lease() {
    let mut harness = Harness::new();
    harness.allowed_permits.remove(&PermitKind::Restart);
    harness.apply_intent(update());
    while !harness.entered_steps().contains(&Step::Swapping) {
        harness.run_for(250);
    }
    // Reboot right after a request, while the lease would still be valid by its time alone.
    let request_count = harness.permit_requests.len();
    while harness.permit_requests.len() == request_count {
        harness.run_for(250);
    }
    let granted = harness
        .permit_requests
        .last()
        .cloned()
        .expect("a permit request");
    // After a reboot, the clock can have the same value as when the permit was requested.
    harness.now.boot = aegis_updates_model::base::digest::Digest::of(b"another boot");
    harness.applied.open_permits.push(granted.clone());
    harness.crash();
    // The drain grace period starts over. The host must then request a new permit instead of using
    // the old one.
    while harness.permit_requests.last() == Some(&granted) {
        assert!(!harness.effects.contains(&"swap"));
        harness.run_for(250);
    }
    assert!(!harness.effects.contains(&"swap"));
    assert!(
        harness
            .permit_requests
            .last()
            .is_some_and(|request| request.attempt > granted.attempt)
    );
}

#[test]
fn report_is_resent_until_applied() {
    let mut harness = Harness::new();
    // Without contact to the cluster, reports stay in the outbox.
    harness.contact = false;
    harness.apply_intent(stage(None));
    harness.run_for(3_000);
    assert!(!harness.host.ledger.outbox.is_empty());
    harness.contact = true;
    assert_eq!(harness.finish(), IntentResult::Staged);
    harness.run_for(2_000);
    assert!(harness.host.ledger.outbox.is_empty());
    let report_count = harness.reports.len();
    harness.run_for(5_000);
    assert_eq!(harness.reports.len(), report_count);
}

#[test]
fn new_generation_waits_for_running_effect() {
    let mut harness = Harness::new();
    let effect = Effect::Flush {
        for_reboot: false,
        hands_over_work: false,
        timeout: Harness::deadlines().flush,
    };
    harness.hold(effect.name());
    harness.apply_intent(update());
    harness.run_for(10_000);
    assert_eq!(harness.effects.last(), Some(&"flush"));
    harness.apply_intent(rollback(false));
    harness.run_for(10_000);
    assert_eq!(
        harness.effects.last(),
        Some(&"flush"),
        "the previous effect is still running"
    );
    harness.release();
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    assert_eq!(harness.start_count, 0);
    harness.assert_clean();
}

/// After a power cut, an operator starts the release from a shared file before the daemon runs.
#[test]
fn rollback_stops_a_release_that_was_started_during_its_interruption() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    harness.hold("start");
    harness.effects.clear();
    harness.commit_intent(rollback(false));
    harness.applied.intent.as_mut().unwrap().data_policy = Some(Default::default());
    harness.run_until_effect("start");

    harness.model.running = Some(new().digest);
    harness.model.pid += 1;
    harness.effects.clear();
    harness.crash();
    assert!(matches!(harness.finish(), IntentResult::RolledBack { .. }));
    assert_eq!(harness.effects[..3], ["protect_data", "stop", "start"]);
    harness.assert_clean();
}
