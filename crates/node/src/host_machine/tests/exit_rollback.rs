//! Tests the rollback that waits for the exit of a failed process.

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{CrashPoint, Harness, new, old, update};
use crate::host_machine::data_loss::DataCopyRecord;
use crate::host_machine::{Failure, FailureKind};

/// Returns a host on the new release, whose rollback was refused for data in memory.
fn awaiting_exit() -> Harness {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    harness.unhealthy.insert(new().digest);
    harness.run_for(1_000);
    let refusal = Failure {
        is_refusal: true,
        ends_with_process: true,
        ..Failure::new(FailureKind::Permanent, "the secrets would be lost")
    };
    harness.failures.push(("protect_data", refusal));
    harness.commit_intent(Goal::Rollback {
        target: old(),
        is_unhealthy: true,
        must_keep_writes: true,
    });
    harness.applied.intent.as_mut().unwrap().data_policy = Some(Default::default());
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
    harness.run_for(1_000);
    assert!(harness.model.locked);
    harness
}

#[test]
fn next_daemon_takes_the_released_lock_again() {
    let mut harness = awaiting_exit();
    assert!(harness.disk.locks_only_for_exit());
    harness.model.locked = false;
    harness.crash();
    harness.run_for(1_000);
    assert!(harness.model.locked);

    harness.model.running = None;
    harness.run_for(5_000);
    assert_eq!(harness.model.running, Some(old().digest));
}

#[test]
fn lock_is_not_released_between_the_swap_and_the_start() {
    let mut harness = awaiting_exit();
    harness.hold("stop");
    harness.model.running = None;
    harness.run_for(5_000);
    assert_eq!(harness.model.installed, old().digest);
    assert!(!harness.disk.locks_only_for_exit());
}

#[test]
fn failed_release_returns_if_the_target_does_not_start() {
    for crash_at in [
        None,
        Some(("protect_data", CrashPoint::After)),
        Some(("stop", CrashPoint::After)),
    ] {
        let mut harness = awaiting_exit();
        harness.crash_at = crash_at;
        // The second start is the last attempt, without the firewall rules.
        let failure = Failure::new(FailureKind::Permanent, "it exited");
        harness.failures = vec![("start", failure); 2];
        harness.model.running = None;
        harness.run_for(20_000);
        assert_eq!(harness.failures, []);
        assert_eq!(harness.model.running, Some(new().digest));
        assert_eq!(harness.disk.rollback_at_exit, None);
        assert!(!harness.model.locked);
        let notices = format!("{:?}", harness.notices());
        assert!(notices.contains("restored the failed release"), "{notices}");
    }
}

/// Lets the release exit, and then the target, before it has responded.
fn exit_twice(harness: &mut Harness) {
    harness.unhealthy.insert(old().digest);
    harness.model.running = None;
    harness.run_for(2_000);
    assert_eq!(harness.model.running, Some(old().digest));
    harness.model.running = None;
}

#[test]
fn failed_release_returns_if_the_target_never_responds() {
    for restarts_daemon in [false, true] {
        let mut harness = awaiting_exit();
        exit_twice(&mut harness);
        if restarts_daemon {
            harness.crash();
        }
        harness.run_for(5_000);
        assert_eq!(harness.model.installed, old().digest);
        harness.run_for(10_000);
        assert_eq!(harness.model.running, Some(new().digest));
        assert_eq!(harness.disk.rollback_at_exit, None);
        assert!(!harness.model.locked);
    }
}

#[test]
fn target_stays_if_the_release_could_lose_data_or_an_operator_has_intervened() {
    let cases: [fn(&mut Harness); 4] = [
        |harness| {
            harness.always_responds = true;
            exit_twice(harness);
        },
        |harness| {
            harness.host.ledger.data_copy = Some(DataCopyRecord {
                binary: old().digest,
                plan: PlanId(1),
                is_outdated: false,
            });
            exit_twice(harness);
        },
        |harness| {
            exit_twice(harness);
            let refusal = Failure::new(FailureKind::Permanent, "rows would be lost");
            harness.failures.push(("protect_data", refusal));
        },
        |harness| {
            exit_twice(harness);
            harness.manager.stopped_by_operator = true;
        },
    ];
    for (case, prepare) in cases.into_iter().enumerate() {
        let mut harness = awaiting_exit();
        prepare(&mut harness);
        harness.run_for(30_000);
        assert_eq!(harness.failures, [], "case {case}");
        assert_eq!(harness.model.installed, old().digest, "case {case}");
    }
}
