//! A healthy release on which clients' statements fail pauses the roll, once for each node.
//!
//! The nodes are updated in the order n2, n3, n1.

use aegis_updates_cluster::state_machine::commands::{Command, ResumePlan};
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::statements::Verdict;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::statements::Workload;

use super::{
    PLAN_TIMEOUT_MS, assert_plan_ends, diagnostics, form_cluster, run_until_step, start_counts,
};

/// Runs a roll until its first soak, and then dismisses the simulated operator.
fn soaking(before: u64, after: u64, canary: u32) -> World {
    let mut config = fixed_config(3);
    config.strategy.canary = canary;
    let mut world = form_cluster(1, config);
    set_failing_percent(&mut world, before, after);
    run_until_step(&mut world, Step::Soaking);
    world.config.faults_end_ms = world.now;
    world
}

fn set_failing_percent(world: &mut World, before: u64, after: u64) {
    for member in &mut world.members {
        member.host.workload = Some(Workload {
            percent_on_initial_binary: before,
            percent_on_release: after,
            from_ms: world.now,
        });
    }
}

fn plan(world: &World) -> &Plan {
    world.oracle.state.plans.values().next().unwrap()
}

/// Asserts that the plan pauses and stays paused, with this many nodes restarted.
fn assert_pauses(world: &mut World, reason: &str, restarted: usize) {
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        plan(world).status != Status::InProgress
    });
    let end_ms = world.now + 20_000;
    world.run_until(PLAN_TIMEOUT_MS, |world| world.now >= end_ms);
    let Plan { status, detail, .. } = plan(world);
    let has_reason = detail.as_ref().is_some_and(|it| it.contains(reason));
    assert!(
        matches!(status, Status::Paused { .. }) && has_reason,
        "{status:?}: {detail:?}\n{}",
        diagnostics(world)
    );
    assert_eq!(start_counts(world).iter().sum::<usize>(), 3 + restarted);
    assert!(world.oracle.state.quarantine.keys().next().is_none());
}

fn resume(world: &mut World) {
    let (id, revision) = (plan(world).id, plan(world).revision);
    world.submit(
        "resume",
        Command::ResumePlan(ResumePlan {
            plan: id,
            direction: None,
        }),
    );
    assert!(
        world.run_until(PLAN_TIMEOUT_MS, |world| plan(world).revision > revision),
        "{}",
        diagnostics(world)
    );
}

#[test]
fn roll_pauses_once_after_each_node_including_the_last() {
    for canary in [0, 1] {
        let mut world = soaking(0, 33, canary);
        for restarted in 1..=3 {
            assert_pauses(&mut world, "statements rose from 0% to 3", restarted);
            resume(&mut world);
        }
        assert_plan_ends(&mut world, &Status::Completed);
    }
}

#[test]
fn steady_errors_are_judged_and_do_not_pause() {
    let mut world = soaking(30, 30, 0);
    assert_plan_ends(&mut world, &Status::Completed);
    for node in plan(&world).nodes.values() {
        assert_eq!(node.statements.map(|it| it.verdict), Some(Verdict::Steady));
    }
}

#[test]
fn baseline_survives_a_daemon_restart_and_rollback_is_not_judged() {
    let mut world = soaking(0, 33, 0);
    world.start_daemon(MemberId(2));
    assert_pauses(&mut world, "% on n2", 1);
    set_failing_percent(&mut world, 100, 0);
    world.roll_back(plan(&world).id);
    assert_plan_ends(&mut world, &Status::RolledBack);
}

#[test]
fn canary_is_judged_again_before_the_next_node() {
    let mut world = soaking(0, 0, 1);
    assert_pauses(&mut world, "canary n2 is healthy", 1);
    set_failing_percent(&mut world, 0, 100);
    assert_pauses(&mut world, "canary n2 is healthy", 1);
    resume(&mut world);
    assert_pauses(&mut world, "% on n2", 1);
    set_failing_percent(&mut world, 0, 0);
    resume(&mut world);
    assert_plan_ends(&mut world, &Status::Completed);
}
