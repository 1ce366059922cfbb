//! A release makes most databases unhealthy after its plan has completed, and only a rollback can
//! restore them.
//!
//! The tests run on a simulated cluster (`World`), whose committed state is `world.oracle.state`.

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{PLAN_TIMEOUT_MS, assert_plan_ends, diagnostics, form_cluster};

/// A rollback plan must not use the safety checks of an update. It would wait forever for databases
/// that only the rollback can make healthy.
#[test]
fn rollback_does_not_wait_for_unhealthy_databases() {
    let mut config = fixed_config(3);
    config.releases.truncate(1);
    let mut world = form_cluster(1, config);
    assert_plan_ends(&mut world, &Status::Completed);
    // The simulation heals every database when its fault phase ends, so wait for that first.
    let faults_end_ms = world.config.faults_end_ms;
    world.run_until(PLAN_TIMEOUT_MS, |world| world.now > faults_end_ms);
    for member in [MemberId(2), MemberId(3)] {
        let process = world.member_mut(member).host.model.running.as_mut();
        process.expect("the database is running").unhealthy_until_ms = u64::MAX;
    }
    world.run_until(10_000, |_| false);
    // Rolling back the completed plan 1 creates plan 2.
    world.roll_back(PlanId(1));
    let rollback_status =
        |state: &State| state.plans.get(&PlanId(2)).map(|plan| plan.status.clone());
    let done = world.run_until(PLAN_TIMEOUT_MS, |world| {
        rollback_status(&world.oracle.state).is_some_and(|status| status.is_final())
    });
    assert!(done, "the rollback did not end\n{}", diagnostics(&world));
    let status = rollback_status(&world.oracle.state);
    assert_eq!(status, Some(Status::Completed), "{}", diagnostics(&world));
    for member in &world.members {
        let old = world.config.initial_binary;
        assert_eq!(member.host.model.installed, old, "{}", diagnostics(&world));
        assert!(member.host.is_healthy(world.now), "{}", diagnostics(&world));
    }
}
