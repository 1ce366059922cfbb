//! Tests a scope's rollback preference (automatic or manual), which overrides the plan's strategy.

use super::quarantine::{fails, revoke, trusted};
use crate::base::failure::Class;
use crate::plans::plan::{self, Status};
use crate::plans::strategy::Strategy;
use crate::scopes::RollbackPreference::{self, Automatic, Manual};
use crate::scopes::Scope;
use crate::state_machine::commands::release::leave_revoked;
use crate::state_machine::commands::{LeaveRevoked, RollBackPlan};
use crate::state_machine::preference;
use crate::state_machine::test_log::{Log, PLAN, name};

fn prefers(log: &mut Log, number: u64, rollback: RollbackPreference) {
    log.state.scopes.insert(Scope {
        name: name(number),
        nodes: [name(number)].into(),
        approvers: Default::default(),
        rollback: Some(rollback),
    });
}

/// Gives nodes 1, 2, ... a scope each with these preferences, and updates `n2`.
fn rolling(preferences: &[RollbackPreference], strategy: Strategy) -> Log {
    let mut log = Log::rolling(3, strategy);
    for (number, rollback) in (1..).zip(preferences) {
        prefers(&mut log, number, *rollback);
    }
    log.plan().strategy = preference::strategy(&log.state, &log.state.plans[&PLAN]);
    trusted(&mut log);
    log.update(2);
    log
}

#[test]
fn a_failure_takes_all_back_or_waits_for_a_person() {
    let mut log = rolling(&[Automatic], Strategy::default());
    fails(&mut log, Class::HealthGateFailed);
    assert_eq!(log.scope(), Some(plan::Scope::All));

    let mut log = rolling(&[Automatic, Manual], Strategy::default());
    fails(&mut log, Class::HealthGateFailed);
    assert!(matches!(log.status(), Status::Paused { .. }));
    let (plan, nodes) = (PLAN, None);
    log.order(
        RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }
        .into(),
    )
    .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

#[test]
fn a_revocation_in_the_middle_waits_for_a_person_where_that_is_preferred() {
    let mut log = rolling(&[Manual], Strategy::default());
    revoke(&mut log, 1).unwrap();
    assert!(matches!(log.status(), Status::Paused { .. }));
}

#[test]
fn a_revoked_release_is_left_scope_by_scope_and_a_hard_fork_as_a_whole() {
    let mut log = rolling(&[Automatic, Manual], Strategy::default());
    log.update(3);
    log.state.head.term.handoff_failed = true;
    log.update(1);
    assert_eq!(log.status(), Status::Completed);
    revoke(&mut log, 1).unwrap();
    let due = |log: &Log| leave_revoked::due(&log.state).map(|(_, nodes)| nodes);
    assert_eq!(due(&log), Some([name(1)].into()));

    log.plan().strategy.hard_fork = true;
    assert_eq!(due(&log), None);
    log.plan().strategy.hard_fork = false;

    log.lead(LeaveRevoked { plan: PLAN }.into());
    let back = log.state.live_plan().unwrap().id;
    log.state.plans.get_mut(&back).unwrap().status = Status::Failed;
    assert_eq!(due(&log), None, "once");
    prefers(&mut log, 3, Automatic);
    assert_eq!(due(&log), Some([name(3)].into()));
}
