//! A release makes most databases unhealthy after its plan has completed, and only a rollback can
//! restore them.

use aegis_updates_core::base::ids::{MemberId, PlanId};
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::state_machine::state::State;
use aegis_updates_testbed::simulation::setting::plain;

use super::{PLAN_MS, begun, ends, story};

/// A rollback plan must not use the safety checks of an update. It would wait forever for databases
/// that only the rollback can make healthy.
#[test]
fn the_way_back_does_not_wait_for_databases_that_only_it_heals() {
    let mut setting = plain(3);
    setting.asked.truncate(1);
    let mut world = begun(1, setting);
    ends(&mut world, &Status::Completed);
    // The simulation heals every database when its fault phase ends, so wait for that first.
    let faults_end_ms = world.setting.faults_end_ms;
    world.run_until(PLAN_MS, |world| world.now > faults_end_ms);
    for member in [MemberId(2), MemberId(3)] {
        let process = world.member_mut(member).host.process.as_mut();
        process.expect("it runs").sick_until_ms = u64::MAX;
    }
    world.run_until(10_000, |_| false);
    world.turn_back(PlanId(1));
    let rollback_target =
        |state: &State| state.plans.get(&PlanId(2)).map(|plan| plan.status.clone());
    let done = world.run_until(PLAN_MS, |world| {
        rollback_target(&world.oracle.state).is_some_and(|status| status.is_final())
    });
    assert!(done, "the rollback did not end\n{}", story(&world));
    let status = rollback_target(&world.oracle.state);
    assert_eq!(status, Some(Status::Completed), "{}", story(&world));
    for member in &world.members {
        let old = Some(world.setting.old);
        assert_eq!(member.host.installed, old, "{}", story(&world));
        assert!(member.host.is_healthy(world.now), "{}", story(&world));
    }
}
