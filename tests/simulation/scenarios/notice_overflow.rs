//! Tests a `rollback_notice` (the delay between a quorum loss and the rollback) that is too long to
//! add to the current run time (`run_ms`, the replicated clock for deadlines).
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, RecordQuorumLoss};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{PLAN_TIMEOUT_MS, apply_as_leader, diagnostics, form_cluster};

/// The end of the notice period must saturate. With overflow checks, an overflow would crash every
/// member that applies the quorum loss, and again at each restart. Without them, the period would
/// appear to be over.
#[test]
fn huge_rollback_notice_saturates() {
    let mut config = fixed_config(3);
    config.strategy.rollback_notice = Millis(u64::MAX);
    let mut world = form_cluster(1, config);
    let is_in_progress = |status: Option<&Status>| status == Some(&Status::InProgress);
    let plan_started = world.run_until(PLAN_TIMEOUT_MS, |world| {
        is_in_progress(super::first_plan_status(world))
    });
    assert!(plan_started, "{}", diagnostics(&world));
    let mut state = world.oracle.state.clone();
    let (plan, lost) = match state.active_plan() {
        Some(plan) => (plan.id, plan.nodes.keys().take(2).cloned().collect()),
        None => panic!("no plan is active\n{}", diagnostics(&world)),
    };
    let quorum_loss = Command::RecordQuorumLoss(RecordQuorumLoss {
        plan,
        down_nodes: lost,
    });
    assert_eq!(apply_as_leader(&mut state, quorum_loss), Ok(()));
    let plan = &state.plans[&plan];
    assert_eq!(plan.status, Status::InProgress);
    assert_eq!(plan.rollback_notice_until_run_ms, Some(u64::MAX));
}
