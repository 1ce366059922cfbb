//! Tests the status of a scope, which has two parts.
//!
//! The residency is what the nodes run: the old release (`LegacyOnly`), the new one (`TargetOnly`)
//! or both (`Coexisting`). The transition is the operation in progress: a pending plan
//! (`AwaitingCutover`), an update (`CuttingOver`), a rollback or nothing.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use std::collections::BTreeSet;

use aegis_updates_model::fleet::observation::{Database, IntentResult, Notice, Rejoin, Report};
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{CancelPlan, Command, Purpose, RollBackPlan};
use crate::state_machine::scope_status::Residency::{Coexisting, LegacyOnly, TargetOnly};
use crate::state_machine::scope_status::Transition::{
    AwaitingCutover, CuttingOver, Idle, RollingBack,
};
use crate::state_machine::scope_status::{PRODUCT, Residency, ScopeStatus, Transition};
use crate::state_machine::test_log::{
    PLAN, TestCluster, execute, healthy, name, new_binary, old_binary, spec,
};

fn status_of(
    cluster: &TestCluster,
    nodes: impl IntoIterator<Item = u64>,
) -> (Residency, Transition) {
    let nodes: BTreeSet<_> = nodes.into_iter().map(name).collect();
    let status = ScopeStatus::compute(&cluster.state, &nodes);
    (status.residency, status.transition)
}

fn create_plan(cluster: &mut TestCluster) {
    let plan = Command::CreatePlan(spec(Strategy::default()));
    cluster.apply_as_operator(plan).unwrap();
}

#[test]
fn status_follows_update_and_rollback() {
    let mut cluster = TestCluster::with_nodes(3);
    assert_eq!(status_of(&cluster, 1..=3), (LegacyOnly, Idle));
    create_plan(&mut cluster);
    assert_eq!(status_of(&cluster, 1..=3), (LegacyOnly, AwaitingCutover));
    cluster.apply_as_operator(execute()).unwrap();
    assert_eq!(status_of(&cluster, 1..=3), (LegacyOnly, CuttingOver));
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    assert_eq!(status_of(&cluster, 1..=3), (Coexisting, CuttingOver));
    assert_eq!(
        status_of(&cluster, 2..=2),
        (TargetOnly, CuttingOver),
        "a scope with only the updated node"
    );
    let roll_back = Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: Default::default(),
    });
    cluster.apply_as_operator(roll_back).unwrap();
    assert_eq!(status_of(&cluster, 1..=3), (Coexisting, RollingBack));
    cluster.apply_as_leader(cluster.grant(
        2,
        Purpose::Rollback {
            is_unhealthy: false,
        },
        &[],
    ));
    cluster.node(2).database = healthy(old_binary());
    cluster
        .report_result(
            2,
            IntentResult::RolledBack {
                rejoin: Rejoin::SelfCheck,
            },
            true,
        )
        .unwrap();
    assert_eq!(status_of(&cluster, 1..=3), (LegacyOnly, Idle));
}

#[test]
fn pending_plan_does_not_hide_running_plan() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    create_plan(&mut cluster);
    assert_eq!(status_of(&cluster, 1..=3), (Coexisting, CuttingOver));
    cluster
        .apply_as_operator(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    assert_eq!(status_of(&cluster, 1..=3), (Coexisting, AwaitingCutover));
}

fn cancel(cluster: &mut TestCluster) {
    cluster
        .apply_as_operator(CancelPlan { plan: PLAN }.into())
        .unwrap();
}

fn roll_back(cluster: &mut TestCluster) {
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
}

/// Returns four nodes in the given transition. If the plan has started, `n4` is updated. Its
/// database is down, so it does not affect the residency.
fn cluster_in(transition: Transition) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(4);
    if transition == AwaitingCutover {
        create_plan(&mut cluster);
    } else {
        cluster = TestCluster::rolling(4, Strategy::default());
        cluster.update(4);
    }
    match transition {
        Idle => cancel(&mut cluster),
        RollingBack => roll_back(&mut cluster),
        AwaitingCutover | CuttingOver => {}
    }
    cluster.node(4).database.digest = None;
    cluster
}

/// `PRODUCT` lists every change of status as `(from, event, to)`. This test triggers each event and
/// checks that exactly those changes occur. The event `turn` starts the rollback of an active plan.
#[test]
fn every_edge_of_residency_and_transition_is_taken() {
    let mut observed_edges = BTreeSet::new();
    let mut record_edge = |mut cluster: TestCluster, event, trigger: &dyn Fn(&mut TestCluster)| {
        let scope = (2..=4).map(name).collect();
        let from = ScopeStatus::compute(&cluster.state, &scope).name();
        trigger(&mut cluster);
        observed_edges.insert((
            from,
            event,
            ScopeStatus::compute(&cluster.state, &scope).name(),
        ));
    };
    // Builds a cluster in this transition, with these databases on `n2` and `n3`.
    let cluster_with = |transition, n2_database: &Database, n3_database: &Database| {
        let mut cluster = cluster_in(transition);
        (cluster.node(2).database, cluster.node(3).database) =
            (n2_database.clone(), n3_database.clone());
        cluster
    };
    let (on_old, on_new, down) = (
        healthy(old_binary()),
        healthy(new_binary()),
        Database::default(),
    );
    // Plan events change the transition, in each of the three residencies.
    for (n2_database, n3_database) in [(&on_old, &on_old), (&on_new, &on_old), (&on_new, &on_new)] {
        let cluster_at = |transition| cluster_with(transition, n2_database, n3_database);
        record_edge(cluster_at(AwaitingCutover), "execute", &|cluster| {
            cluster.apply_as_operator(execute()).unwrap();
        });
        record_edge(cluster_at(AwaitingCutover), "cancelled", &cancel);
        record_edge(cluster_at(CuttingOver), "turn", &roll_back);
        record_edge(cluster_at(CuttingOver), "end", &cancel);
        record_edge(cluster_at(Idle), "roll_back", &roll_back);
        record_edge(cluster_at(RollingBack), "end", &|cluster| {
            cluster.apply_as_leader(cluster.grant(
                4,
                Purpose::Rollback {
                    is_unhealthy: false,
                },
                &[],
            ));
            cluster.node(4).database.installed = Some(old_binary().digest);
            let rejoin = Rejoin::SelfCheck;
            cluster
                .report_result(4, IntentResult::RolledBack { rejoin }, true)
                .unwrap();
        });
    }
    // Host reports change the residency, in each of the four transitions.
    for transition in [Idle, AwaitingCutover, CuttingOver, RollingBack] {
        for n3_database in [&on_old, &on_new, &down] {
            for (from, to) in [(&on_old, &on_new), (&on_new, &on_old)] {
                record_edge(
                    cluster_with(transition, from, n3_database),
                    "report",
                    &|cluster| {
                        cluster.node(2).database = to.clone();
                        cluster.report(2, Report::Noticed(Notice::Changed)).unwrap();
                    },
                );
            }
        }
    }
    let expected = PRODUCT.iter();
    let expected = expected.map(|(from, event, to)| (from.to_string(), *event, to.to_string()));
    assert_eq!(observed_edges, expected.collect());
}
