//! Tests the rollback preference (automatic or manual) of a scope, which is a named group of nodes.
//! The preference overrides the plan's strategy.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use super::quarantine::{fail_node, revoke, trust_repository};
use crate::base::failure::Class;
use crate::plans::plan::{self, Status};
use crate::plans::strategy::Strategy;
use crate::scopes::RollbackPreference::{self, Automatic, Manual};
use crate::scopes::Scope;
use crate::state_machine::commands::release::roll_back_revoked;
use crate::state_machine::commands::{RollBackPlan, RollBackRevoked};
use crate::state_machine::rollback_preference;
use crate::state_machine::test_log::{PLAN, TestCluster, name};

/// Puts the node into a scope of its own, with this preference.
fn set_preference(log: &mut TestCluster, number: u64, rollback: RollbackPreference) {
    log.state.scopes.insert(Scope {
        name: name(number),
        nodes: [name(number)].into(),
        approvers: Default::default(),
        rollback: Some(rollback),
    });
}

/// Gives nodes 1, 2, ... a scope each with these preferences, and updates `n2`.
fn rolling(preferences: &[RollbackPreference], strategy: Strategy) -> TestCluster {
    let mut log = TestCluster::rolling(3, strategy);
    for (number, rollback) in (1..).zip(preferences) {
        set_preference(&mut log, number, *rollback);
    }
    log.plan().strategy = rollback_preference::strategy(&log.state, &log.state.plans[&PLAN]);
    trust_repository(&mut log);
    log.update(2);
    log
}

#[test]
fn failure_follows_scope_preference() {
    let mut log = rolling(&[Automatic], Strategy::default());
    fail_node(&mut log, Class::HealthGateFailed);
    assert_eq!(log.rollback_scope(), Some(plan::Scope::All));

    // A manual preference on any node pauses the plan until an operator rolls it back.
    let mut log = rolling(&[Automatic, Manual], Strategy::default());
    fail_node(&mut log, Class::HealthGateFailed);
    assert!(matches!(log.status(), Status::Paused { .. }));
    let (plan, nodes) = (PLAN, None);
    log.apply_as_operator(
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
fn revocation_pauses_with_manual_preference() {
    let mut log = rolling(&[Manual], Strategy::default());
    revoke(&mut log, 1).unwrap();
    assert!(matches!(log.status(), Status::Paused { .. }));
}

#[test]
fn revoked_release_rolls_back_per_scope_except_hard_fork() {
    let mut log = rolling(&[Automatic, Manual], Strategy::default());
    log.update(3);
    // Record a failed leadership transfer, so that the leader's node can be updated too.
    log.state.head.term.handoff_failed = true;
    log.update(1);
    assert_eq!(log.status(), Status::Completed);
    revoke(&mut log, 1).unwrap();
    // Only `n1` is rolled back automatically. `n2` is manual, and `n3` has no preference.
    let due = |log: &TestCluster| roll_back_revoked::due(&log.state).map(|(_, nodes)| nodes);
    assert_eq!(due(&log), Some([name(1)].into()));

    // A hard fork's versions cannot run together, so it is never rolled back in part.
    log.plan().strategy.hard_fork = true;
    assert_eq!(due(&log), None);
    log.plan().strategy.hard_fork = false;

    // Start the rollback plan and make it fail.
    log.apply_as_leader(RollBackRevoked { plan: PLAN }.into());
    let back = log.state.active_plan().unwrap().id;
    log.state.plans.get_mut(&back).unwrap().status = Status::Failed;
    assert_eq!(due(&log), None, "each node should get only one attempt");
    set_preference(&mut log, 3, Automatic);
    assert_eq!(due(&log), Some([name(3)].into()));
}
