//! Tests who is blamed for a failed start, and when clients return after one.

use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::data_policy::DataPolicy;

use super::harness::{Harness, new, rollback, update};
use crate::host_machine::{Failure, FailureKind, Input};

/// Runs `goal` with data checks. Every start ends with `failure`, if there is one.
fn fail(harness: &mut Harness, goal: Goal, failure: Option<&Failure>) {
    harness.failures = failure.map_or_else(Vec::new, |it| vec![("start", it.clone()); 20]);
    harness.commit_intent(goal);
    harness.applied.intent.as_mut().unwrap().data_policy = Some(DataPolicy::default());
    harness.send(Input::AppliedState(harness.applied.clone()));
    assert!(matches!(harness.finish(), IntentResult::Failed { .. }));
}

#[test]
fn release_is_spared_only_if_the_previous_binary_fails_alike_on_its_own_files() {
    let exits = Failure::new(FailureKind::Transient, "it exits at once");
    let own = Failure {
        is_own: true,
        ..exits.clone()
    };
    for (in_update, in_rollback, has_own_files, is_spared) in [
        (Some(&exits), &exits, true, true),
        (Some(&exits), &exits, false, false),
        (Some(&exits), &own, true, false),
        // The release starts, and is unhealthy.
        (None, &exits, true, false),
    ] {
        let mut harness = Harness::new();
        harness.unhealthy.insert(new().digest);
        fail(&mut harness, update(), in_update);
        harness.restores_own_files = has_own_files;
        fail(&mut harness, rollback(true), Some(in_rollback));
        assert_eq!(
            harness.reports.contains(&Report::SteppedAside),
            is_spared,
            "{in_update:?} {in_rollback:?} {has_own_files}"
        );
    }
}

#[test]
fn database_that_was_started_by_hand_serves_without_a_second_grace() {
    for is_requested in [true, false] {
        let mut harness = Harness::new();
        harness.unhealthy.insert(new().digest);
        fail(&mut harness, update(), None);
        harness.run_for(RECONNECT_GRACE.0);
        harness.manager.started_on_request = is_requested;
        harness.unhealthy.clear();
        harness.run_for(2_000);
        assert_eq!(harness.ready, is_requested);
    }
}
