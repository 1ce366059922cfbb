//! Tests when the host's own work makes a backup give way.

use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::plans::progress::Step;

use super::harness::{Harness, rollback, update};
use crate::claim::Claim;

#[test]
fn work_claims_the_node_from_its_drain_until_its_result() {
    let mut harness = Harness::new();
    for (goal, claim) in [
        (update(), Claim::Restart),
        (rollback(false), Claim::Rollback),
    ] {
        assert_eq!(Claim::of_ledger(&harness.host.ledger), Claim::None);
        harness.apply_intent(goal);
        harness.run_until_effect("drain");
        assert_eq!(Claim::of_ledger(&harness.host.ledger), claim);
        harness.finish();
        harness.run_for(5_000);
    }
    assert_eq!(Claim::of_ledger(&harness.host.ledger), Claim::None);
}

#[test]
fn drained_node_can_be_backed_up() {
    let mut harness = Harness::new();
    harness.apply_intent(Goal::Drain);
    while !harness.entered_steps().contains(&Step::Drained) {
        harness.run_for(250);
    }
    harness.run_for(5_000);
    assert_eq!(Claim::of_ledger(&harness.host.ledger), Claim::None);
}
