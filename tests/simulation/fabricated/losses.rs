//! Tests the simulation's `quorum_loss` checks with fabricated decisions and states. They must
//! catch a loss of the databases' quorum that is reported too early, not reported, or ignored by
//! the plan.
//!
//! The leader reports the loss once too few databases have served for longer than a grace period.
//! The plan then either pauses, or rolls back after a notice period.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{Command, RecordQuorumLoss, Tick};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::{Direction, Status};
use aegis_updates_testbed::simulation::invariants::quorum_loss;
use aegis_updates_testbed::simulation::invariants::quorum_loss::HealthReport;

use super::{evidence, grant, record, run_check, world};

const SERVING: HealthReport = HealthReport {
    healthy_ago_ms: 500,
    lost_for_ms: None,
};

/// Returns the report for a database that was last seen healthy `healthy_ago_ms` ago, and has not
/// been serving for `lost_for_ms`.
const fn lost(healthy_ago_ms: u64, lost_for_ms: u64) -> HealthReport {
    HealthReport {
        healthy_ago_ms,
        lost_for_ms: Some(lost_for_ms),
    }
}

/// The cluster has three databases, of which two must serve, and a grace period of six seconds.
#[test]
fn catches_wrong_decisions_during_quorum_loss() {
    let world = world();
    let mut state = world.oracle.state.clone();
    let lose_quorum = Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: PlanId(1),
        down_nodes: Vec::new(),
    });
    let check = |state: &State, reports: [HealthReport; 3], decision: Option<&Command>| {
        quorum_loss::check_decision(state, &reports, decision)
    };
    let lost_beyond_grace = [SERVING, lost(6_900, 6_001), lost(6_900, 6_001)];
    assert_eq!(check(&state, lost_beyond_grace, Some(&lose_quorum)), Ok(()));
    assert!(
        check(&state, lost_beyond_grace, None).is_err(),
        "the loss must be reported"
    );
    // Too early: only one database has been down for longer than the grace period.
    for early in [
        [SERVING, SERVING, lost(9_000, 8_000)],
        [SERVING, lost(6_000, 5_500), lost(9_000, 8_000)],
    ] {
        assert!(
            check(&state, early, Some(&lose_quorum)).is_err(),
            "{early:?}"
        );
        assert_eq!(check(&state, early, None), Ok(()), "{early:?}");
    }
    // No node's update may be granted while too few databases serve, even within the grace period.
    let update = grant(&world, 2, evidence([true; 3], 0));
    let lost_within_grace = [SERVING, lost(900, 400), lost(900, 400)];
    assert!(check(&state, lost_within_grace, Some(&update)).is_err());
    assert_eq!(check(&state, [SERVING; 3], Some(&update)), Ok(()));
    let plan = state.plans.get_mut(&PlanId(1)).unwrap();
    // A reported loss starts the notice period, after which the plan rolls back.
    plan.rollback_notice_until_run_ms = Some(1);
    assert_eq!(
        check(&state, lost_beyond_grace, None),
        Ok(()),
        "the loss is already reported"
    );
}

#[test]
fn catches_ignored_quorum_loss_and_missing_rollback() {
    let world = world();
    let lose_quorum = Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: PlanId(1),
        down_nodes: Vec::new(),
    });
    let tick = Command::Tick(Tick { previous_ms: 0 });
    let fact = record(Fact::QuorumLost {
        plan: PlanId(1),
        cause: "databases do not serve: n1, n2".to_owned(),
    });
    let state = &world.oracle.state;
    // Returns the state with this plan status and this end of the notice period.
    let after = |status, notice| {
        let mut state = state.clone();
        let plan = state.plans.get_mut(&PlanId(1)).unwrap();
        (plan.status, plan.rollback_notice_until_run_ms) = (status, notice);
        state
    };
    let paused = |quorum_lost| Status::Paused {
        direction: Direction::Forward,
        quorum_lost,
    };
    let check = |command, after: &State, facts: &[_]| {
        run_check(quorum_loss::check, command, state, after, facts)
    };
    let facts = [fact];
    let future_deadline = Some(u64::MAX);
    // After a reported loss, the plan must start its notice period or pause because of the loss.
    for handled in [
        after(Status::InProgress, future_deadline),
        after(paused(true), None),
    ] {
        assert_eq!(check(&lose_quorum, &handled, &facts), Ok(()));
    }
    for ignored in [after(Status::InProgress, None), after(paused(false), None)] {
        assert!(check(&lose_quorum, &ignored, &facts).is_err());
    }
    // Once the notice period has ended, the plan must no longer be in progress.
    assert_eq!(
        check(&tick, &after(Status::InProgress, future_deadline), &[]),
        Ok(())
    );
    assert!(check(&tick, &after(Status::InProgress, Some(0)), &[]).is_err());
}
