//! Tests the checks that detect data loss during an update: the order in which they run, and what a
//! node with missing data may do.
//!
//! The host rehearses the release on a copy of the data, protects the data before the stop,
//! compares it after the start, and replays the writes that it missed while down.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(false)` is the rollback of a healthy node.

use aegis_updates_model::data::{DataError, Objection};
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::findings::NodeFinding;

use super::harness::{Harness, new, rollback, stage, update};
use crate::host_machine::{Failure, FailureKind, Input};

/// Runs `goal` with the default data checks enabled, and returns its result.
fn run_with_data_checks(harness: &mut Harness, goal: Goal) -> IntentResult {
    harness.commit_intent(goal);
    harness.applied.intent.as_mut().unwrap().data_policy = Some(DataPolicy::default());
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.finish()
}

/// Returns the index at which the named operation first ran.
fn position(harness: &Harness, effect: &str) -> Option<usize> {
    harness.effects.iter().position(|name| *name == effect)
}

/// The rehearsal would otherwise require space for copies that the update never makes.
#[test]
fn rehearsal_knows_that_the_plan_is_irreversible() {
    for is_irreversible in [false, true] {
        let mut harness = Harness::new();
        harness.applied.is_plan_irreversible = is_irreversible;
        run_with_data_checks(&mut harness, stage(Some("https://example.com/new")));
        assert_eq!(harness.rehearsed.unwrap().is_irreversible, is_irreversible);
    }
}

#[test]
fn data_is_compared_and_replayed_before_the_undrain() {
    let mut harness = Harness::new();
    assert!(matches!(
        run_with_data_checks(&mut harness, update()),
        IntentResult::Updated { .. }
    ));
    let order = [
        "drain",
        "protect_data",
        "stop",
        "start",
        "compare_data",
        "replay_writes",
        "undrain",
    ];
    assert!(
        order
            .map(|effect| position(&harness, effect).unwrap())
            .is_sorted(),
        "{:?}",
        harness.effects
    );
}

#[test]
fn comparison_precedes_the_last_probe_and_clients_return_after_it() {
    let mut harness = Harness::new();
    harness.commit_intent(update());
    let intent = harness.applied.intent.as_mut().unwrap();
    (intent.data_policy, intent.deadlines.health_successes) = (Some(DataPolicy::default()), 6);
    for (effect, probes) in [("compare_data", 4), ("replay_writes", 6)] {
        harness.run_until_effect(effect);
        assert_eq!(harness.host.memory.health.good_probes(), probes, "{effect}");
    }
}

#[test]
fn only_the_first_comparison_starts_a_probe_early() {
    let mut harness = Harness::new();
    harness.commit_intent(update());
    let intent = harness.applied.intent.as_mut().unwrap();
    intent.data_policy = Some(DataPolicy::default());
    intent.deadlines.health_successes = 4;
    let interval = intent.deadlines.health_interval;
    harness.run_until_effect("compare_data");
    assert_eq!(harness.host.memory.health.good_probes(), 2);
    let mut work = harness.host.ledger.work.clone().unwrap();
    assert_eq!(work.comparison_lead(), Some(interval));
    work.progress.failed_attempts = 1;
    assert_eq!(work.comparison_lead(), None);
}

#[test]
fn rollback_that_is_refused_after_the_stop_starts_the_current_binary_again() {
    let mut harness = Harness::new();
    run_with_data_checks(&mut harness, update());
    harness.effects.clear();
    let refusal = Failure {
        is_refusal: true,
        ..Failure::new(FailureKind::Permanent, "other-files")
    };
    harness.failures.push(("start", refusal));
    assert!(matches!(
        run_with_data_checks(&mut harness, rollback(false)),
        IntentResult::Failed { .. }
    ));
    harness.run_for(60_000);
    assert_eq!(harness.model.running, Some(new().digest));
    assert!(harness.ready && position(&harness, "replay_writes").is_some());
}

#[test]
fn failed_rehearsal_drains_nothing() {
    let mut harness = Harness::new();
    // The rehearsal reports a loss in the `vault` data model.
    harness
        .failures
        .push(("rehearse", Failure::new(FailureKind::Permanent, "vault")));
    assert!(matches!(
        run_with_data_checks(&mut harness, stage(Some("url"))),
        IntentResult::Failed { .. }
    ));
    assert_eq!(position(&harness, "drain"), None);
    harness.assert_clean();
}

#[test]
fn refusal_reports_the_options_that_proceed() {
    let mut harness = Harness::new();
    let model = "vault".to_owned();
    let finding = NodeFinding::refused([model.clone()].into(), false);
    let objection = Objection::Failed(DataError::Blind { model });
    harness.failures = vec![("rehearse", Failure::from(objection)); 100];
    assert!(matches!(
        run_with_data_checks(&mut harness, stage(Some("url"))),
        IntentResult::Failed { .. }
    ));
    assert!(
        harness
            .reports
            .contains(&Report::data(vec![finding], false))
    );
}

#[test]
fn node_with_missing_data_stays_out_of_rotation_until_it_is_rolled_back() {
    let mut harness = Harness::new();
    // Every comparison after the restart finds that data is missing.
    let missing = ("compare_data", Failure::new(FailureKind::Permanent, "keys"));
    harness.failures = vec![missing; 1_000];
    assert!(matches!(
        run_with_data_checks(&mut harness, update()),
        IntentResult::Failed { .. }
    ));
    harness.run_for(60_000);
    // A retry finds the target running and healthy, which must not count as updated.
    assert!(matches!(
        run_with_data_checks(&mut harness, stage(Some("url"))),
        IntentResult::Staged
    ));
    assert!(!harness.ready && harness.host.ledger.rotation.drained);
    assert_eq!(position(&harness, "replay_writes"), None);

    harness.failures.clear();
    assert!(matches!(
        run_with_data_checks(&mut harness, rollback(false)),
        IntentResult::RolledBack { .. }
    ));
    assert!(position(&harness, "replay_writes").is_some());
    harness.assert_clean();
}

/// Runs the restore of a database backup, and returns its result.
fn restore_backup(harness: &mut Harness) -> IntentResult {
    harness.commit_intent(update());
    let intent = harness.applied.intent.as_mut().unwrap();
    intent.data_policy = Some(DataPolicy::default());
    intent.backup_to_restore = Some("backup".to_owned());
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.finish()
}

#[test]
fn restore_of_a_backup_imports_the_secrets_before_the_undrain() {
    let mut harness = Harness::new();
    let result = restore_backup(&mut harness);
    assert!(matches!(result, IntentResult::Updated { .. }));
    assert_eq!(position(&harness, "protect_data"), None);
    let order = ["flush", "stop", "start", "compare_data", "undrain"];
    assert!(order.map(|it| position(&harness, it).unwrap()).is_sorted());
}

#[test]
fn restore_that_would_lose_secrets_stops_nothing() {
    let mut harness = Harness::new();
    let refusal = Failure {
        is_refusal: true,
        ..Failure::new(FailureKind::Permanent, "vault")
    };
    harness.failures.push(("flush", refusal));
    let result = restore_backup(&mut harness);
    assert!(matches!(result, IntentResult::Failed { .. }));
    assert_eq!(position(&harness, "stop"), None);
    assert!(!harness.model.drained);
}
