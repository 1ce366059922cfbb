//! Tests a host whose ledger was restored from an old copy, and so shows a finished update as still
//! in progress. The host must not restart the database again.
//!
//! `Harness` runs the host state machine against a model database, disk and Raft log, on simulated
//! time. The host starts healthy on the binary `old()`, `update()` moves it to `new()`, and
//! `finish` runs until it reports a result.

use aegis_updates_model::fleet::observation::IntentResult;

use super::harness::{Harness, new, update};
use crate::host_machine::{Host, Input, Ledger};

/// Returns a copy of the ledger taken during the swap, and the host after it has finished the
/// update.
fn copied_in_mid_swap() -> (Ledger, Harness) {
    let mut harness = Harness::new();
    harness.hold("swap");
    harness.apply_intent(update());
    while !harness.host.ledger.binaries.swapped {
        harness.run_for(250);
    }
    let stale_ledger = harness.host.ledger.clone();
    harness.release();
    assert!(matches!(harness.finish(), IntentResult::Updated { .. }));
    harness.effects.clear();
    (stale_ledger, harness)
}

#[test]
fn stale_ledger_stops_nothing_before_log_catch_up() {
    let (stale_ledger, mut harness) = copied_in_mid_swap();
    // The member's Raft store is as old as the ledger, and the host has no quorum.
    let current = harness.applied.clone();
    harness.applied.result = None;
    harness.applied.sequence = stale_ledger.reports.sequence;
    harness.contact = false;
    harness.host = Host::new(stale_ledger);
    harness.send(Input::Restarted);
    harness.run_for(120_000);
    assert_eq!(harness.effects, Vec::<&str>::new());
    // The host catches up with the log. The only start remains that of the original update.
    harness.applied = current;
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.contact = true;
    harness.run_for(5_000);
    assert_eq!(
        (harness.start_count, harness.model.running),
        (1, Some(new().digest))
    );
}

#[test]
fn stale_ledger_work_is_discarded() {
    let (stale_ledger, mut harness) = copied_in_mid_swap();
    harness.host = Host::new(stale_ledger);
    harness.send(Input::Restarted);
    harness.send(Input::AppliedState(harness.applied.clone()));
    harness.run_for(30_000);
    assert!(!harness.effects.contains(&"stop"), "{:?}", harness.effects);
    assert_eq!(harness.start_count, 1);
    harness.assert_clean();
}
