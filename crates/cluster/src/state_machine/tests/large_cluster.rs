//! Tests large clusters. The data written for one node must not grow with the cluster, and the
//! compact forms must lose no information.
//!
//! Evidence is the health samples recorded in a grant, the leader's decision to disrupt a node.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use std::collections::BTreeMap;

use aegis_updates_model::fleet::intent::OthersHealthy;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{Command, Purpose};
use crate::state_machine::persistence;
use crate::state_machine::test_log::{TestCluster, name};

type Store = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes the changed rows to `store` and returns the number of bytes written. Asserts that the
/// store then holds exactly the state.
fn persist_changes(cluster: &mut TestCluster, store: &mut Store) -> usize {
    let mut bytes = 0;
    for (key, value) in persistence::take_changed_rows(&mut cluster.state).unwrap() {
        bytes += value.as_ref().map_or(0, Vec::len);
        match value {
            Some(value) => store.insert(key, value),
            None => store.remove(&key),
        };
    }
    assert!(
        store
            .clone()
            .into_iter()
            .eq(persistence::all_rows(&cluster.state).unwrap())
    );
    let restored = persistence::restore(store.clone().into_iter().rev()).unwrap();
    assert!(restored == cluster.state);
    cluster.state = restored;
    bytes
}

#[test]
fn node_update_does_not_rewrite_other_nodes() {
    let (mut cluster, mut store) = (TestCluster::rolling(60, Strategy::default()), Store::new());
    persist_changes(&mut cluster, &mut store);
    cluster.update(2);
    // Updating one of 60 nodes writes only that node's rows and the plan's header.
    assert!(persist_changes(&mut cluster, &mut store) < 5_000);

    // Shrink the plan until it is stored as one row again.
    for number in 1..=50 {
        cluster.plan().nodes.remove(&name(number));
        persist_changes(&mut cluster, &mut store);
    }
}

#[test]
fn compact_evidence_is_as_strict_as_full_evidence() {
    let mut cluster = TestCluster::rolling(20, Strategy::default());
    // Builds a grant for `n2` in which one summary replaces the samples of the other healthy nodes.
    // `Gate::Outsiders` blocks it if another node is unhealthy or unreachable.
    let compact_grant = |cluster: &TestCluster, unhealthy: &[u64], unreachable_node: u64| {
        let Command::Grant(mut grant) = cluster.grant(2, Purpose::Update, unhealthy) else {
            unreachable!("expected a grant");
        };
        grant
            .evidence
            .retain(|sample| sample.node != name(unreachable_node));
        grant.others =
            OthersHealthy::summarize(&mut grant.evidence, &grant.node, cluster.state.nodes.keys());
        assert_eq!(grant.evidence.len(), 1 + unhealthy.len());
        Command::Grant(grant)
    };
    // There is no node 0, so every node is reachable.
    let all_healthy = compact_grant(&cluster, &[], 0);
    assert_eq!(cluster.rejection(1, all_healthy.clone()), None);
    assert_eq!(
        cluster.blocking_gate(compact_grant(&cluster, &[7], 0)),
        Some(Gate::Outsiders)
    );
    assert_eq!(
        cluster.blocking_gate(compact_grant(&cluster, &[], 7)),
        Some(Gate::Outsiders)
    );
    // The node count is unchanged, but the evidence does not cover the new node.
    let removed = cluster.state.nodes.remove(&name(20)).unwrap();
    cluster.state.nodes.insert(Node {
        name: name(21),
        ..removed
    });
    assert_eq!(cluster.blocking_gate(all_healthy), Some(Gate::Databases));
}
