//! Tests the checks that detect data loss during an update: the order in which they run, and what a
//! node with missing data may do.
//!
//! The host rehearses the release on a copy of the data, protects the data before the stop,
//! compares it after the start, and replays the writes that it missed while down.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result. `rollback(false)` is the rollback of a healthy node.

use super::harness::{Harness, rollback, stage, update};
use crate::fleet::intent::Goal;
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Failure, FailureKind, Input};
use crate::plans::data_policy::DataPolicy;

/// Runs `goal` with the default data checks enabled, and returns its result.
fn run(rig: &mut Harness, goal: Goal) -> IntentResult {
    rig.commit_intent(goal);
    rig.applied.intent.as_mut().unwrap().data_policy = Some(DataPolicy::default());
    rig.send(Input::AppliedState(rig.applied.clone()));
    rig.finish()
}

/// Returns the index at which the named operation first ran.
fn position(rig: &Harness, effect: &str) -> Option<usize> {
    rig.effects.iter().position(|name| *name == effect)
}

#[test]
fn data_is_compared_and_replayed_before_the_undrain() {
    let mut rig = Harness::new();
    assert!(matches!(
        run(&mut rig, update()),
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
            .map(|effect| position(&rig, effect).unwrap())
            .is_sorted(),
        "{:?}",
        rig.effects
    );
}

#[test]
fn failed_rehearsal_drains_nothing() {
    let mut rig = Harness::new();
    // The rehearsal reports a loss in the `vault` data model.
    rig.failures
        .push(("rehearse", Failure::new(FailureKind::Permanent, "vault")));
    assert!(matches!(
        run(&mut rig, stage(Some("url"))),
        IntentResult::Failed { .. }
    ));
    assert_eq!(position(&rig, "drain"), None);
    rig.assert_clean();
}

#[test]
fn node_with_missing_data_stays_out_of_rotation_until_it_is_rolled_back() {
    let mut rig = Harness::new();
    // The comparison after the restart finds that data is missing.
    rig.failures
        .push(("compare_data", Failure::new(FailureKind::Permanent, "keys")));
    assert!(matches!(
        run(&mut rig, update()),
        IntentResult::Failed { .. }
    ));
    rig.run_for(60_000);
    // A retry finds the target running and healthy, which must not count as updated.
    assert!(matches!(
        run(&mut rig, stage(Some("url"))),
        IntentResult::Failed { .. }
    ));
    assert!(!rig.ready && rig.host.ledger.drained);
    assert_eq!(position(&rig, "replay_writes"), None);

    assert!(matches!(
        run(&mut rig, rollback(false)),
        IntentResult::RolledBack { .. }
    ));
    assert!(position(&rig, "replay_writes").is_some());
    rig.assert_clean();
}
