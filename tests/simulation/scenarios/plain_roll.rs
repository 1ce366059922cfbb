//! A rolling update without faults restarts each database once, and updates the leader's node last.
//!
//! The test runs on a simulated cluster (`World`). `world.truth` records what really happened on
//! each host, including the time of each database start.

use aegis_updates_model::plans::plan::Status;

use super::{assert_plan_ends, diagnostics, start_counts, three_nodes};

#[test]
fn roll_completes_with_one_restart_per_node() {
    for seed in 0..5 {
        let mut world = three_nodes(seed);
        assert_plan_ends(&mut world, &Status::Completed);
        // Two starts per database: the initial one and the update.
        assert_eq!(start_counts(&world), [2, 2, 2], "{}", diagnostics(&world));
        // Member 1 (index 0) was the leader when the plan started, so it must restart last.
        let last_start_ms = |number: usize| {
            world
                .truth
                .hosts
                .values()
                .nth(number)
                .and_then(|history| history.starts.last())
                .map(|(at_ms, _)| *at_ms)
        };
        assert!(
            last_start_ms(0) > last_start_ms(1) && last_start_ms(0) > last_start_ms(2),
            "{}",
            diagnostics(&world)
        );
    }
}
