//! Tests outages in which the Raft voters or the databases have no quorum (invariant I22). An
//! outage within the grace period, 6 s here, must not affect the plan. A longer one starts a notice
//! period (`rollback_notice_until_run_ms`), after which the plan rolls back.
//!
//! Deadlines use run time (`run_ms`), a replicated clock that barely advances without a quorum.
//! Soaking is the step in which an updated node is observed before it counts as done.
//!
//! The tests run on a simulated cluster (`World`), whose committed state is `world.oracle.state`.

use aegis_updates_cluster::state_machine::commands::{ClearDrift, Command, OpenTerm, Tick};
use aegis_updates_cluster::state_machine::state::Term;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::RUN_STEP_MAX;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;

use super::{
    PLAN_TIMEOUT_MS, apply_after_gap, assert_plan_ends, diagnostics, form_cluster, run_until_step,
    start_counts, three_nodes,
};

/// Runs until some node is in `step`, then freezes two of the three daemons for `duration_ms`.
fn start_outage(step: Step, duration_ms: u64) -> World {
    let mut world = three_nodes(2);
    run_until_step(&mut world, step);
    let until_ms = world.now + duration_ms;
    for member in [MemberId(1), MemberId(2)] {
        world.freeze_daemon(member, until_ms);
    }
    world
}

#[test]
fn outage_within_grace_causes_no_rollback() {
    for step in [Step::Draining, Step::Restarting, Step::Soaking] {
        let mut world = start_outage(step, 4_000);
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

#[test]
fn outage_beyond_grace_rolls_back_all_nodes() {
    let mut world = start_outage(Step::Soaking, 15_000);
    assert_plan_ends(&mut world, &Status::RolledBack);
    let old = world.config.initial_binary;
    for member in &world.members {
        assert_eq!(member.host.model.installed, old, "{}", diagnostics(&world));
    }
}

/// A new leader must measure an outage from the previous leader's election at the earliest.
/// Otherwise two outages within the grace period add up to one that exceeds it.
#[test]
fn consecutive_leader_failures_are_not_a_quorum_loss() {
    run_two_outages(|term| term.opened);
}

/// An election proves that there was a quorum, even if the new leader stops before it commits
/// `OpenTerm`.
#[test]
fn election_without_open_term_ends_an_outage() {
    run_two_outages(|_| true);
}

/// Causes two outages that are each shorter than the grace period, but longer in total. The second
/// starts as soon as the new term satisfies `is_ready`.
fn run_two_outages(is_ready: impl Fn(&Term) -> bool) {
    let mut world = three_nodes(2);
    run_until_step(&mut world, Step::Soaking);
    let grace_ms = world.config.grace_ms;
    for _ in 0..2 {
        let term = world.oracle.state.head.term.number;
        let leader = world.log.leader.expect("there is a leader");
        // Each outage lasts 60% of the grace period.
        let until_ms = world.now + grace_ms * 6 / 10;
        for member in (1..=3).map(MemberId) {
            // The old leader stays frozen longer, so that another member is elected.
            let longer_ms = if member == leader { 2_500 } else { 0 };
            world.freeze_daemon(member, until_ms + longer_ms);
        }
        let term_changed = world.run_until(PLAN_TIMEOUT_MS, |world| {
            let current_term = &world.oracle.state.head.term;
            current_term.number > term && is_ready(current_term)
        });
        assert!(term_changed, "{}", diagnostics(&world));
    }
    assert_plan_ends(&mut world, &Status::Completed);
    assert_eq!(start_counts(&world), [2, 2, 2], "{}", diagnostics(&world));
}

/// If the wall clock measured the time without entries across a reboot, a clock that was set
/// forward would indicate an outage that never happened.
#[test]
fn clock_jump_across_reboot_is_not_an_outage() {
    let mut world = three_nodes(2);
    run_until_step(&mut world, Step::Soaking);
    for member in [MemberId(1), MemberId(2), MemberId(3)] {
        let now_ms = world.now;
        world.power_off(member, now_ms + 1_000);
        world.member_mut(member).set_clock(now_ms, 3_600_000);
    }
    // Run until the plan ends or starts a notice period. It must end.
    let ended_or_notice_started = world.run_until(PLAN_TIMEOUT_MS, |world| {
        let active_plan = world.oracle.state.active_plan();
        active_plan.is_none_or(|plan| plan.rollback_notice_until_run_ms.is_some())
    });
    assert!(ended_or_notice_started, "{}", diagnostics(&world));
    assert!(
        world.oracle.state.active_plan().is_none(),
        "{}",
        diagnostics(&world)
    );
}

/// A leader that was frozen with the other members can append one entry when it wakes, and lose its
/// term before its next tick. Any entry must therefore be able to reveal the outage, not only a
/// tick.
#[test]
fn any_entry_reveals_an_outage_beyond_grace() {
    let mut world = three_nodes(2);
    run_until_step(&mut world, Step::Soaking);
    let base_state = world.oracle.state.clone();
    let grace_ms = world.config.grace_ms;
    let leader = base_state.head.term.leader.expect("there is a leader");
    // Returns whether an entry after this gap starts the notice period. `opened` says whether the
    // leader has already committed its `OpenTerm`.
    let starts_notice_period = |elapsed_ms: u64, opened: bool| {
        let mut state = base_state.clone();
        state.head.term.opened = opened;
        // If the term is already open, this command is rejected, but its entry still reveals the
        // outage.
        let open_term = Command::OpenTerm(OpenTerm { idle_ms: None });
        let result = apply_after_gap(&mut state, elapsed_ms, leader, open_term);
        assert_eq!(result.is_err(), opened);
        state
            .active_plan()
            .and_then(|plan| plan.rollback_notice_until_run_ms)
            .is_some()
    };
    assert!(
        starts_notice_period(grace_ms + 1, true),
        "{}",
        diagnostics(&world)
    );
    assert!(!starts_notice_period(grace_ms, true));
    assert!(
        !starts_notice_period(grace_ms + 1, false),
        "OpenTerm measures the outage separately"
    );

    // Without an active plan, the same gap changes no plan.
    assert_plan_ends(&mut world, &Status::Completed);
    let mut finished = world.oracle.state.clone();
    let before = finished.plans.clone();
    let leader = finished.head.term.leader.expect("there is a leader");
    let tick = Command::Tick(Tick { previous_ms: 0 });
    assert_eq!(
        apply_after_gap(&mut finished, grace_ms + 1, leader, tick),
        Ok(())
    );
    assert_eq!(finished.plans, before, "no plan was active");
}

/// A leader without a quorum keeps timestamping entries that it cannot commit. If that time counted
/// as run time once they are applied, a host whose report was delayed by the outage would be failed
/// for a timeout.
#[test]
fn run_time_barely_advances_during_outage() {
    let mut world = three_nodes(2);
    run_until_step(&mut world, Step::Soaking);
    let leader = world.log.leader.expect("there is a leader");
    let (before_ms, duration_ms) = (world.oracle.state.run_ms(), 5_000);
    let until_ms = world.now + duration_ms;
    for member in (1..=3).map(MemberId).filter(|member| *member != leader) {
        world.freeze_daemon(member, until_ms);
    }
    // Keep the leader appending entries during the outage. Any command will do.
    let node = world.member(leader).name.clone();
    let target_index = world.oracle.state.head.applied + 5;
    while world.now < until_ms {
        world.submit(
            "clear-drift",
            Command::ClearDrift(ClearDrift { node: node.clone() }),
        );
        world.run_until(500, |_| false);
    }
    let caught_up = world.run_until(2_000, |world| {
        world.oracle.state.head.applied > target_index
    });
    assert!(caught_up, "{}", diagnostics(&world));
    let passed_ms = world.oracle.state.run_ms() - before_ms;
    let max_ms = RUN_STEP_MAX.0 + 1_000;
    assert!(
        passed_ms <= max_ms,
        "{passed_ms} ms\n{}",
        diagnostics(&world)
    );
}

/// Two of four daemons are unreachable for longer than the grace period while their databases keep
/// serving. The databases then fail for less than the grace period. The loss must be measured from
/// their last healthy probe, not from when the daemons became unreachable.
#[test]
fn database_loss_counts_from_last_healthy_probe() {
    let mut world = form_cluster(1, fixed_config(4));
    let is_active = world.run_until(PLAN_TIMEOUT_MS, |world| {
        world.oracle.state.active_plan().is_some()
    });
    assert!(is_active, "{}", diagnostics(&world));
    let unreachable = [MemberId(3), MemberId(4)];
    let now_ms = world.now;
    for member in unreachable {
        world.freeze_daemon(member, now_ms + 20_000);
    }
    assert!(
        !world.run_until(12_000, quorum_loss_reported),
        "{}",
        diagnostics(&world)
    );
    for member in unreachable {
        let until_ms = world.now + world.config.grace_ms - 2_000;
        let process = world.member_mut(member).host.model.running.as_mut();
        process.expect("the database is running").unhealthy_until_ms = until_ms;
    }
    assert!(
        !world.run_until(12_000, quorum_loss_reported),
        "{}",
        diagnostics(&world)
    );
    assert_plan_ends(&mut world, &Status::Completed);
}

/// Returns whether a quorum loss was reported and the plan's notice period has started.
fn quorum_loss_reported(world: &World) -> bool {
    let active_plan = world.oracle.state.active_plan();
    active_plan.is_some_and(|plan| plan.rollback_notice_until_run_ms.is_some())
}
