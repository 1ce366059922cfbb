//! Tests a host whose durable state (its *ledger*) was restored from an old copy, and so shows a
//! finished update as still in progress. The host must not restart the database again.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.

use super::harness::{Harness, new, update};
use crate::fleet::observation::IntentResult;
use crate::host_machine::{Host, Input, Ledger};

/// Returns a copy of the ledger taken during the swap, and the host after it has finished the
/// update.
fn copied_in_mid_swap() -> (Ledger, Harness) {
    let mut rig = Harness::new();
    rig.hold("swap");
    rig.apply_intent(update());
    while !rig.host.ledger.swapped {
        rig.run_for(250);
    }
    let copy = rig.host.ledger.clone();
    rig.release();
    assert!(matches!(rig.finish(), IntentResult::Updated { .. }));
    rig.effects.clear();
    (copy, rig)
}

#[test]
fn stale_ledger_stops_nothing_before_log_catch_up() {
    let (copy, mut rig) = copied_in_mid_swap();
    // The member's Raft store is as old as the ledger, and the host has no quorum.
    let current = rig.applied.clone();
    rig.applied.result = None;
    rig.applied.sequence = copy.sequence;
    rig.contact = false;
    rig.host = Host::new(copy);
    rig.send(Input::Restarted);
    rig.run_for(120_000);
    assert_eq!(rig.effects, Vec::<&str>::new());
    // The host catches up with the log. The only start remains that of the original update.
    rig.applied = current;
    rig.send(Input::AppliedState(rig.applied.clone()));
    rig.contact = true;
    rig.run_for(5_000);
    assert_eq!((rig.starts, rig.running), (1, Some(new().digest)));
}

#[test]
fn stale_ledger_work_is_discarded() {
    let (copy, mut rig) = copied_in_mid_swap();
    rig.host = Host::new(copy);
    rig.send(Input::Restarted);
    rig.send(Input::AppliedState(rig.applied.clone()));
    rig.run_for(30_000);
    assert!(!rig.effects.contains(&"stop"), "{:?}", rig.effects);
    assert_eq!(rig.starts, 1);
    rig.assert_clean();
}
