//! Tests the order of the data checks' effects, and what a node with missing data may do.
//!
//! The `false` in `rollback(false)` means that the node was healthy when the rollback was granted.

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
