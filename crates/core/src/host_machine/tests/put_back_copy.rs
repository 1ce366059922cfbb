//! Tests a ledger that was restored from an old copy, and so shows finished work as still in
//! progress.

use super::rig::{Rig, new, update};
use crate::fleet::observation::Answer;
use crate::host_machine::{Host, Input, Ledger};

/// Returns a copy of the ledger taken during the swap, and the host after it has finished the
/// update.
fn copied_in_mid_swap() -> (Ledger, Rig) {
    let mut rig = Rig::new();
    rig.hold("swap");
    rig.intend(update());
    while !rig.host.ledger.swapped {
        rig.pass(250);
    }
    let copy = rig.host.ledger.clone();
    rig.release();
    assert!(matches!(rig.finish(), Answer::Updated { .. }));
    rig.acts.clear();
    (copy, rig)
}

#[test]
fn a_serving_database_is_not_stopped_before_the_log_was_heard() {
    let (copy, mut rig) = copied_in_mid_swap();
    // The member's Raft store is as old as the ledger, and the host has no quorum.
    let current = rig.applied.clone();
    rig.applied.answered = None;
    rig.applied.sequence = copy.sequence;
    rig.contact = false;
    rig.host = Host::new(copy);
    rig.tell(Input::Restarted);
    rig.pass(120_000);
    assert_eq!(rig.acts, Vec::<&str>::new());
    rig.applied = current;
    rig.tell(Input::Applied(rig.applied.clone()));
    rig.contact = true;
    rig.pass(5_000);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
}

#[test]
fn work_that_the_log_calls_answered_is_void() {
    let (copy, mut rig) = copied_in_mid_swap();
    rig.host = Host::new(copy);
    rig.tell(Input::Restarted);
    rig.tell(Input::Applied(rig.applied.clone()));
    rig.pass(30_000);
    assert!(!rig.acts.contains(&"stop"), "{:?}", rig.acts);
    assert_eq!(rig.starts, 1);
    rig.assert_clean();
}
