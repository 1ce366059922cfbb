//! Tests that the daemon's own delays, failures and settings are not held against the release (R14).
//! `HealthGateFailed` and `LauncherActivationFailed` are the classes that quarantine it.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::data_policy::DataPolicy;

use super::harness::{Harness, new, old, rollback, stage, update};
use crate::host_machine::{Failure, Input};

/// Much longer than the harness's verify timeout.
const SLOW_MS: u64 = 60_000;

/// Returns a host that is about to work on `goal`, with data checks.
fn assigned(goal: Goal) -> Harness {
    let mut harness = Harness::new();
    if matches!(goal, Goal::Rollback { .. }) {
        harness.apply_intent(update());
        harness.finish();
        harness.effects.clear();
    }
    harness.commit_intent(goal);
    harness.applied.intent.as_mut().unwrap().data_policy = Some(DataPolicy::default());
    harness
}

fn failure_class(harness: &mut Harness) -> Option<Class> {
    match harness.finish() {
        IntentResult::Failed { class, .. } => Some(class),
        IntentResult::Updated { .. } | IntentResult::RolledBack { .. } => None,
        answer => panic!("{answer:?}"),
    }
}

fn killed_helper() -> Failure {
    Objection::Failed(DataError::failed("the helper was killed")).into()
}

#[test]
fn stall_under_a_slow_check_fails_the_node_only_if_it_lasts() {
    for goal in [update(), rollback(false)] {
        for effect in ["compare_data", "replay_writes"] {
            for (stall_ms, expected) in [(9_000, None), (11_000, Some(Class::HealthGateFailed))] {
                let mut harness = assigned(goal.clone());
                harness.hold(effect);
                harness.run_until_effect(effect);
                harness.unhealthy.extend(harness.model.running);
                harness.run_for(SLOW_MS);
                harness.release();
                harness.run_for(stall_ms);
                harness.unhealthy.clear();
                assert_eq!(failure_class(&mut harness), expected, "{effect}");
            }
        }
    }
}

#[test]
fn slow_comparison_is_repeated_after_an_interruption_but_not_forever() {
    for (failures, expected) in [(1, None), (1_000, Some(Class::RejoinFailed))] {
        let mut harness = assigned(update());
        harness.freeze_ms_before = Some(("compare_data", SLOW_MS));
        harness.failures = vec![("compare_data", killed_helper()); failures];
        assert_eq!(failure_class(&mut harness), expected);
    }
}

#[test]
fn slow_protection_of_an_unhealthy_database_is_repeated() {
    let mut harness = assigned(rollback(true));
    harness.unhealthy.insert(new().digest);
    // Longer than the timeout, and too short to isolate the host.
    harness.applied.intent.as_mut().unwrap().deadlines.verify.0 = 2_000;
    harness.freeze_ms_before = Some(("protect_data", 5_000));
    harness.failures = vec![("protect_data", killed_helper())];
    harness.send(Input::HealthProbe(harness.probe()));
    assert_eq!(failure_class(&mut harness), None);
}

#[test]
fn rollback_cancels_a_comparison_only_once_it_is_overdue() {
    let mut harness = assigned(update());
    harness.hold("compare_data");
    harness.run_until_effect("compare_data");
    harness.apply_intent(rollback(false));
    harness.run_for(SLOW_MS);
    assert_eq!(harness.cancelled.len(), 0);
    harness.run_for(Harness::deadlines().checked_verifying_max().0);
    assert_eq!(harness.cancelled.len(), 1);
}

#[test]
fn missing_data_blames_the_release_and_a_failed_helper_does_not() {
    let unreadable = Objection::Failed(DataError::unavailable("permission denied"));
    for (effect, failure, class) in [
        ("start", killed_helper(), Class::ApplyFailed),
        ("compare_data", unreadable.into(), Class::ApplyFailed),
        (
            "compare_data",
            Objection::Missing(Vec::new()).into(),
            Class::HealthGateFailed,
        ),
    ] {
        let mut harness = assigned(update());
        harness.failures = vec![(effect, failure); 10];
        assert_eq!(failure_class(&mut harness), Some(class), "{effect}");
    }
}

#[test]
fn serving_node_that_is_not_trusted_is_never_drained() {
    for (goal, class) in [
        (stage(Some("url")), Class::StagingFailed),
        (update(), Class::DrainFailed),
        (rollback(true), Class::DrainFailed),
    ] {
        let mut harness = assigned(goal);
        harness.untrusted.extend(harness.model.running);
        harness.send(Input::HealthProbe(harness.probe()));
        assert_eq!(failure_class(&mut harness), Some(class));
        assert!(harness.ready && !harness.effects.contains(&"drain"));
    }
}

#[test]
fn soak_waits_for_the_trust_settings_and_ends_with_the_node_in_rotation() {
    for (untrusted_ms, expected) in [(20_000, None), (SLOW_MS, Some(Class::RejoinFailed))] {
        let mut harness = assigned(update());
        harness.run_until_effect("undrain");
        harness.untrusted.insert(new().digest);
        // An isolated host would undo a failed update itself.
        harness.contact = false;
        harness.run_for(untrusted_ms);
        assert_eq!((harness.ready, harness.start_count), (true, 1));
        harness.untrusted.clear();
        harness.contact = true;
        assert_eq!(failure_class(&mut harness), expected);
    }
}

#[test]
fn release_that_is_not_trusted_is_rolled_back_without_blame() {
    let mut harness = assigned(update());
    harness.untrusted.insert(new().digest);
    assert_eq!(failure_class(&mut harness), Some(Class::RejoinFailed));
    assert!(!harness.ready);
    harness.apply_intent(rollback(true));
    assert_eq!(failure_class(&mut harness), None);
    assert_eq!(harness.model.running, Some(old().digest));
    harness.assert_clean();
}
