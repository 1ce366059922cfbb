//! A leader change during any step of an update causes no rollback, failure or repeated step
//! (invariant I22).
//!
//! The test runs on a simulated cluster (`World`). It forces an election in each step that follows
//! the leader's decision to update a node (`Step::GRANTED_STEPS`).

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;

use super::{assert_plan_ends, diagnostics, run_until_step, start_counts, three_nodes};

#[test]
fn leader_change_in_any_step_does_not_affect_plan() {
    for step in Step::GRANTED_STEPS {
        for seed in 0..3 {
            let mut world = three_nodes(seed);
            run_until_step(&mut world, step);
            let successor = (1..=3)
                .map(MemberId)
                .find(|member| world.log.leader != Some(*member) && world.elect(*member));
            assert!(
                successor.is_some(),
                "{step}: no other member could be elected\n{}",
                diagnostics(&world)
            );
            assert_plan_ends(&mut world, &Status::Completed);
            // Two starts per database: the initial one and the update.
            assert_eq!(
                start_counts(&world),
                [2, 2, 2],
                "{step}\n{}",
                diagnostics(&world)
            );
        }
    }
}
