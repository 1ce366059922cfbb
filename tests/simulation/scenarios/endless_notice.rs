//! A `rollback_notice` (the delay between a quorum loss and the rollback) that is too long to add
//! to the current time.

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::state_machine::commands::{Command, LoseQuorum};
use aegis_updates_testbed::simulation::setting::plain;

use super::{PLAN_MS, begun, by_the_leader, story};

/// The end of the notice period must saturate. With overflow checks, an overflow would crash every
/// member that applies the quorum loss, and again at each restart. Without them, the period would
/// appear to be over.
#[test]
fn a_notice_longer_than_any_clock_is_a_notice_that_does_not_end() {
    let mut setting = plain(3);
    setting.strategy.rollback_notice = Millis(u64::MAX);
    let mut world = begun(1, setting);
    let moves = |status: Option<&Status>| status == Some(&Status::InProgress);
    let live = world.run_until(PLAN_MS, |world| moves(super::first_plan(world)));
    assert!(live, "{}", story(&world));
    let mut state = world.oracle.state.clone();
    let (plan, lost) = match state.live_plan() {
        Some(plan) => (plan.id, plan.nodes.keys().take(2).cloned().collect()),
        None => panic!("no plan is active\n{}", story(&world)),
    };
    let lose = Command::LoseQuorum(LoseQuorum { plan, lost });
    assert_eq!(by_the_leader(&mut state, lose), Ok(()));
    let plan = &state.plans[&plan];
    assert_eq!(plan.status, Status::InProgress);
    assert_eq!(plan.notice_until_run_ms, Some(u64::MAX));
}
