//! Tests the rollback preference (automatic or manual) of a scope, which is a named group of nodes.
//! The preference overrides the plan's strategy.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::plan::{self, Status};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::scopes::RollbackPreference::{self, Automatic, Manual};
use aegis_updates_model::scopes::Scope;

use super::quarantine::{fail_node, revoke, trust_repository};
use crate::state_machine::commands::release::roll_back_revoked;
use crate::state_machine::commands::{RollBackPlan, RollBackRevoked};
use crate::state_machine::rollback_preference;
use crate::state_machine::test_log::{PLAN, TestCluster, name};

/// Puts the node into a scope of its own, with this preference.
fn set_preference(cluster: &mut TestCluster, number: u64, rollback: RollbackPreference) {
    cluster.state.scopes.insert(Scope {
        name: name(number),
        nodes: [name(number)].into(),
        approvers: Default::default(),
        rollback: Some(rollback),
    });
}

/// Gives nodes 1, 2, ... a scope each with these preferences, and updates `n2`.
fn rolling(preferences: &[RollbackPreference], strategy: Strategy) -> TestCluster {
    let mut cluster = TestCluster::rolling(3, strategy);
    for (number, rollback) in (1..).zip(preferences) {
        set_preference(&mut cluster, number, *rollback);
    }
    cluster.plan().strategy =
        rollback_preference::strategy(&cluster.state, &cluster.state.plans[&PLAN]);
    trust_repository(&mut cluster);
    cluster.update(2);
    cluster
}

#[test]
fn failure_follows_scope_preference() {
    let mut cluster = rolling(&[Automatic], Strategy::default());
    fail_node(&mut cluster, Class::HealthGateFailed);
    assert_eq!(cluster.rollback_scope(), Some(plan::Scope::All));

    // A manual preference on any node pauses the plan until an operator rolls it back.
    let mut cluster = rolling(&[Automatic, Manual], Strategy::default());
    fail_node(&mut cluster, Class::HealthGateFailed);
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    let (plan, nodes) = (PLAN, None);
    cluster
        .apply_as_operator(
            RollBackPlan {
                plan,
                nodes,
                data: Default::default(),
            }
            .into(),
        )
        .unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn revocation_pauses_with_manual_preference() {
    let mut cluster = rolling(&[Manual], Strategy::default());
    revoke(&mut cluster, 1).unwrap();
    assert!(matches!(cluster.status(), Status::Paused { .. }));
}

#[test]
fn revoked_release_rolls_back_per_scope_except_hard_fork() {
    let mut cluster = rolling(&[Automatic, Manual], Strategy::default());
    cluster.update(3);
    // Record a failed leadership transfer, so that the leader's node can be updated too.
    cluster.state.head.term.handoff_failed = true;
    cluster.update(1);
    assert_eq!(cluster.status(), Status::Completed);
    revoke(&mut cluster, 1).unwrap();
    // Only `n1` is rolled back automatically. `n2` is manual, and `n3` has no preference.
    let due =
        |cluster: &TestCluster| roll_back_revoked::due(&cluster.state).map(|(_, nodes)| nodes);
    assert_eq!(due(&cluster), Some([name(1)].into()));

    // A hard fork's versions cannot run together, so it is never rolled back in part.
    cluster.plan().strategy.hard_fork = true;
    assert_eq!(due(&cluster), None);
    cluster.plan().strategy.hard_fork = false;

    // Start the rollback plan and make it fail.
    cluster.apply_as_leader(RollBackRevoked { plan: PLAN }.into());
    let rollback_plan = cluster.state.active_plan().unwrap().id;
    cluster.state.plans.get_mut(&rollback_plan).unwrap().status = Status::Failed;
    assert_eq!(due(&cluster), None, "each node should get only one attempt");
    set_preference(&mut cluster, 3, Automatic);
    assert_eq!(due(&cluster), Some([name(3)].into()));
}
