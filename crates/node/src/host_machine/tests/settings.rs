//! Tests that a failure under changed settings names them, and is not held against the release (R16).
//! `HealthGateFailed` and `LauncherActivationFailed` are the classes that quarantine it.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{Harness, new, old, rollback, update};
use crate::host_machine::{Failure, FailureKind};

const CHANGE: &str = "the variable AEGIS_KEY changed";

/// Runs `goal` with changed settings. Returns the failure's class, and whether it names them.
fn fail_with_edit(mut harness: Harness, goal: Goal) -> (Class, bool) {
    harness.manager.changed_settings = Some(CHANGE.to_owned());
    harness.apply_intent(goal);
    match harness.finish() {
        IntentResult::Failed { class, detail, .. } => (class, detail.contains(CHANGE)),
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn unhealthy_database_changes_the_class_only_in_a_roll() {
    for (is_restart_plan, class) in [
        (false, Class::RejoinFailed),
        (true, Class::HealthGateFailed),
    ] {
        let mut harness = Harness::new();
        harness.is_restart_plan = is_restart_plan;
        harness.unhealthy.insert(new().digest);
        assert_eq!(fail_with_edit(harness, update()), (class, true));
    }
}

#[test]
fn failed_effect_names_the_settings_only_if_they_can_be_its_cause() {
    for (effect, kind, expected) in [
        ("start", FailureKind::Permanent, (Class::ApplyFailed, true)),
        ("start", FailureKind::DiskFull, (Class::DiskFull, false)),
        ("swap", FailureKind::Permanent, (Class::ApplyFailed, false)),
    ] {
        let mut harness = Harness::new();
        harness.failures = vec![(effect, Failure::new(kind, "failed")); 10];
        assert_eq!(fail_with_edit(harness, update()), expected, "{effect}");
    }
}

#[test]
fn failed_rollback_keeps_the_class_that_starts_the_fallback() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    harness.unhealthy.insert(old().digest);
    assert_eq!(
        fail_with_edit(harness, rollback(false)),
        (Class::HealthGateFailed, true)
    );
}
