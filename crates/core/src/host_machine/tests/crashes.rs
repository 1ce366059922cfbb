//! Tests that a host's update survives daemon crashes, reboots and lost reports. After a crash
//! before or after any *effect* (an operation on the host), the work resumes at the same step, and
//! no step takes effect twice.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(false)` is the rollback of a healthy node.
//!
//! A *generation* numbers the work that the leader assigns. A *permit* is a short lease that a host
//! needs from the leader before it drains or restarts its database. A *revert* returns a node to
//! rotation on its unchanged binary.

use super::harness::{CrashPoint, Harness, new, old, rollback, stage, update};
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{IntentResult, Notice};
use crate::host_machine::Effect;
use crate::plans::progress::Step;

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
            let mut rig = Harness::new();
            rig.crash_at = Some((effect, crash_point));
            rig.apply_intent(update());
            let answer = rig.finish();
            assert!(
                matches!(answer, IntentResult::Updated { .. }),
                "{effect} {crash_point:?}: {answer:?}"
            );
            assert_eq!(
                rig.crash_at, None,
                "the crash at {effect} should have happened"
            );
            assert_eq!(rig.starts, 1, "{effect} {crash_point:?}");
            assert_eq!(rig.running, Some(new().digest));
            assert_eq!(
                rig.notices(),
                Vec::<&Notice>::new(),
                "{effect} {crash_point:?}"
            );
            assert_eq!(
                rig.entered_steps(),
                Step::GRANTED_STEPS,
                "{effect} {crash_point:?}"
            );
            rig.assert_clean();
        }
    }
}

#[test]
fn revert_resumes_after_crash() {
    for effect in ["remove_prepared", "undrain"] {
        for crash_point in [CrashPoint::Before, CrashPoint::After] {
            let mut rig = Harness::new();
            // Without a restart permit, the update times out and the host reverts.
            rig.allowed_permits.remove(&PermitKind::Restart);
            rig.crash_at = Some((effect, crash_point));
            rig.apply_intent(update());
            let answer = rig.finish();
            assert!(
                matches!(answer, IntentResult::GrantReturned { .. }),
                "{answer:?}"
            );
            assert_eq!(
                rig.crash_at, None,
                "the crash at {effect} should have happened"
            );
            rig.assert_clean();
        }
    }
}

#[test]
fn rollback_resumes_after_crash() {
    for effect in ["prepare", "swap", "stop", "start", "undrain"] {
        for crash_point in [CrashPoint::Before, CrashPoint::After] {
            let mut rig = Harness::new();
            rig.apply_intent(update());
            rig.finish();
            rig.starts = 0;
            rig.crash_at = Some((effect, crash_point));
            rig.apply_intent(rollback(false));
            let answer = rig.finish();
            assert!(
                matches!(answer, IntentResult::RolledBack { .. }),
                "{answer:?}"
            );
            assert_eq!(
                rig.crash_at, None,
                "the crash at {effect} should have happened"
            );
            assert_eq!(
                (rig.starts, rig.running),
                (1, Some(old().digest)),
                "{effect}"
            );
            rig.assert_clean();
        }
    }
}

#[test]
fn update_finishes_despite_repeated_crashes() {
    let mut rig = Harness::new();
    rig.apply_intent(update());
    for _ in 0..200 {
        if rig.applied.result.is_some() {
            break;
        }
        rig.crash();
        rig.run_for(4_000);
    }
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    assert_eq!(rig.starts, 1);
    rig.assert_clean();
}

#[test]
fn daemon_restart_does_not_affect_database() {
    let mut rig = Harness::new();
    for _ in 0..20 {
        rig.crash();
        rig.run_for(1_000);
    }
    assert_eq!((rig.pid, rig.effects.len()), (1, 0));
    assert_eq!(rig.notices(), Vec::<&Notice>::new());
}

#[test]
fn reboot_invalidates_permit_lease() {
    let mut rig = Harness::new();
    rig.allowed_permits.remove(&PermitKind::Restart);
    rig.apply_intent(update());
    while !rig.entered_steps().contains(&Step::Swapping) {
        rig.run_for(250);
    }
    // Reboot right after a request, while the lease would still be valid by its time alone.
    let request_count = rig.permit_requests.len();
    while rig.permit_requests.len() == request_count {
        rig.run_for(250);
    }
    let granted = rig
        .permit_requests
        .last()
        .cloned()
        .expect("a permit request");
    // After a reboot, the clock can have the same value as when the permit was requested.
    rig.now.boot = crate::base::digest::Digest::of(b"another boot");
    rig.applied.open_permits.push(granted.clone());
    rig.crash();
    // The drain grace period starts over. The host must then request a new permit instead of using
    // the old one.
    while rig.permit_requests.last() == Some(&granted) {
        assert!(!rig.effects.contains(&"swap"));
        rig.run_for(250);
    }
    assert!(!rig.effects.contains(&"swap"));
    assert!(
        rig.permit_requests
            .last()
            .is_some_and(|request| request.attempt > granted.attempt)
    );
}

#[test]
fn report_is_resent_until_applied() {
    let mut rig = Harness::new();
    // Without contact to the cluster, reports stay in the outbox.
    rig.contact = false;
    rig.apply_intent(stage(None));
    rig.run_for(3_000);
    assert!(!rig.host.ledger.outbox.is_empty());
    rig.contact = true;
    assert_eq!(rig.finish(), IntentResult::Staged);
    rig.run_for(2_000);
    assert!(rig.host.ledger.outbox.is_empty());
    let answers = rig.reports.len();
    rig.run_for(5_000);
    assert_eq!(rig.reports.len(), answers);
}

#[test]
fn new_generation_waits_for_running_effect() {
    let mut rig = Harness::new();
    let effect = Effect::Flush {
        hands_over_work: false,
        timeout: Harness::deadlines().flush,
    };
    rig.hold(effect.name());
    rig.apply_intent(update());
    rig.run_for(10_000);
    assert_eq!(rig.effects.last(), Some(&"flush"));
    rig.apply_intent(rollback(false));
    rig.run_for(10_000);
    assert_eq!(
        rig.effects.last(),
        Some(&"flush"),
        "the previous effect is still running"
    );
    rig.release();
    assert!(matches!(rig.finish(), IntentResult::RolledBack { .. }));
    assert_eq!(rig.starts, 0);
    rig.assert_clean();
}
