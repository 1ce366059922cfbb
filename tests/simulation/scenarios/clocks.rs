//! Tests wall clocks that jump by hours or years (invariant I22). A jump affects no deadline of a
//! plan. The replicated wall time follows a majority of the voters, so the leader's clock alone
//! cannot move it.
//!
//! The tests run on a simulated cluster (`World`), whose committed state is `world.oracle.state`.

use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::member::Member;

use super::{
    assert_plan_ends, diagnostics, form_cluster, run_until_step, start_counts, three_nodes,
};

const TEN_YEARS_MS: i64 = 10 * 365 * 24 * 3_600_000;

#[test]
fn jump_of_all_clocks_does_not_affect_plan() {
    for offset_ms in [3_600_000, -3_600_000, TEN_YEARS_MS, -TEN_YEARS_MS] {
        let mut world = three_nodes(1);
        run_until_step(&mut world, Step::Restarting);
        let now = world.now;
        for member in &mut world.members {
            member.set_clock(now, offset_ms);
        }
        assert_plan_ends(&mut world, &Status::Completed);
        // Two starts per database: the initial one and the update.
        assert_eq!(
            start_counts(&world),
            [2, 2, 2],
            "{offset_ms}\n{}",
            diagnostics(&world)
        );
    }
}

/// Returns how far the replicated wall time is ahead of the true time. The result is negative if it
/// is behind.
fn ahead_ms(world: &World) -> i64 {
    let wall_ms = world.oracle.state.head.clock.wall_ms;
    wall_ms.cast_signed() - Member::true_wall_ms(world.now).cast_signed()
}

#[test]
fn wall_time_follows_corrected_clocks_but_not_reset_ones() {
    for (jump_ms, corrected_ms, final_ms) in [
        (3_600_000, 0, 0),
        (TEN_YEARS_MS, -3_600_000, -3_600_000),
        (3_600_000, -TEN_YEARS_MS, 0),
    ] {
        let config = fixed_config(3);
        let mut world = form_cluster(1, config);
        run_until_step(&mut world, Step::Restarting);
        for (offset_ms, expected_ms) in [(jump_ms, jump_ms), (corrected_ms, final_ms)] {
            let now = world.now;
            for member in &mut world.members {
                member.set_clock(now, offset_ms);
            }
            let has_followed = world.run_until(10_000, |world| {
                ahead_ms(world).abs_diff(expected_ms) < 5_000
            });
            assert!(has_followed, "{offset_ms}\n{}", diagnostics(&world));
        }
        assert_plan_ends(&mut world, &Status::Completed);
        assert_eq!(start_counts(&world), [2, 2, 2], "{}", diagnostics(&world));
    }
}

fn set_leader_clock(world: &mut World, offset_ms: i64) {
    let leader = world.log.leader.expect("there is a leader");
    let now = world.now;
    world.member_mut(leader).set_clock(now, offset_ms);
}

#[test]
fn skewed_leader_clock_does_not_move_wall_time() {
    for offset_ms in [TEN_YEARS_MS, -TEN_YEARS_MS] {
        let mut world = three_nodes(1);
        run_until_step(&mut world, Step::Restarting);
        set_leader_clock(&mut world, offset_ms);
        assert_plan_ends(&mut world, &Status::Completed);
        // The member leads only until its own node is updated. Under any leader, its clock is one
        // of three.
        assert!(
            ahead_ms(&world).abs() < 5_000,
            "{offset_ms}\n{}",
            diagnostics(&world)
        );
        assert_eq!(
            start_counts(&world),
            [2, 2, 2],
            "{offset_ms}\n{}",
            diagnostics(&world)
        );
    }
}

#[test]
fn skewed_new_leader_does_not_advance_wall_time() {
    let mut world = three_nodes(1);
    run_until_step(&mut world, Step::Restarting);
    let leader = world.log.leader.expect("there is a leader");
    let mut followers = world.member_ids().into_iter().filter(|id| *id != leader);
    let next = followers.next().expect("there is a follower");
    let now = world.now;
    world.member_mut(next).set_clock(now, TEN_YEARS_MS);
    assert!(world.elect(next), "{}", diagnostics(&world));
    assert_plan_ends(&mut world, &Status::Completed);
    assert!(ahead_ms(&world).abs() < 5_000, "{}", diagnostics(&world));
}
