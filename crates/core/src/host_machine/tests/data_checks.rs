//! The order of the data effects, and what a node with missing data may do.

use super::rig::{Rig, rollback, stage, update};
use crate::fleet::intent::Goal;
use crate::fleet::observation::Answer;
use crate::host_machine::{Failure, FailureKind, Input};
use crate::plans::data_policy::DataPolicy;

fn run(rig: &mut Rig, goal: Goal) -> Answer {
    rig.give(goal);
    rig.applied.intent.as_mut().unwrap().data = Some(DataPolicy::default());
    rig.tell(Input::Applied(rig.applied.clone()));
    rig.finish()
}

fn position(rig: &Rig, effect: &str) -> Option<usize> {
    rig.acts.iter().position(|act| *act == effect)
}

#[test]
fn data_is_compared_and_replayed_before_the_undrain() {
    let mut rig = Rig::new();
    assert!(matches!(run(&mut rig, update()), Answer::Updated { .. }));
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
        rig.acts
    );
}

#[test]
fn failed_rehearsal_drains_nothing() {
    let mut rig = Rig::new();
    rig.failures
        .push(("rehearse", Failure::new(FailureKind::Lasting, "vault")));
    assert!(matches!(
        run(&mut rig, stage(Some("url"))),
        Answer::Failed { .. }
    ));
    assert_eq!(position(&rig, "drain"), None);
    rig.assert_clean();
}

#[test]
fn node_with_missing_data_stays_out_of_rotation_until_it_is_rolled_back() {
    let mut rig = Rig::new();
    rig.failures
        .push(("compare_data", Failure::new(FailureKind::Lasting, "keys")));
    assert!(matches!(run(&mut rig, update()), Answer::Failed { .. }));
    rig.pass(60_000);
    // A retry finds the target running and healthy, which must not count as updated.
    assert!(matches!(
        run(&mut rig, stage(Some("url"))),
        Answer::Failed { .. }
    ));
    assert!(!rig.ready && rig.host.ledger.drained);
    assert_eq!(position(&rig, "replay_writes"), None);

    assert!(matches!(
        run(&mut rig, rollback(false)),
        Answer::RolledBack { .. }
    ));
    assert!(position(&rig, "replay_writes").is_some());
    rig.assert_clean();
}
