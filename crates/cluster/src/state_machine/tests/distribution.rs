//! Tests how the discovery and sharing policies are stored.

use aegis_updates_model::base::version::Cluster;
use aegis_updates_model::releases::distribution::SharingPolicy;

use crate::state_machine::commands::{Command, PublishPolicy};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::TestCluster;
use crate::state_machine::{managed_state, persistence};

fn at_version(version: Cluster) -> TestCluster {
    let mut cluster = TestCluster::with_nodes(3);
    cluster.state.head.version = version;
    cluster
}

fn disable_sharing() -> Command {
    PublishPolicy::Sharing(SharingPolicy { enabled: false }).into()
}

#[test]
fn policies_are_not_stored_below_version_three() {
    let mut cluster = at_version(Cluster::SECOND);
    let result = cluster.apply_as_operator(disable_sharing());
    assert!(matches!(result, Err(Refusal::ClusterVersion { .. })));
    let mut rows = persistence::all_rows(&cluster.state).unwrap();
    rows.extend(managed_state::rows(&cluster.state).unwrap());
    for (_, row) in rows {
        assert!(!String::from_utf8_lossy(&row).contains("distribution"));
    }
}

#[test]
fn backup_restores_policies_from_version_three() {
    let mut source = at_version(Cluster::THIRD);
    source.apply_as_operator(disable_sharing()).unwrap();
    let rows = managed_state::rows(&source.state).unwrap();
    for (version, enabled) in [(Cluster::SECOND, true), (Cluster::THIRD, false)] {
        let mut target = at_version(version);
        managed_state::import(&mut target.state, &rows).unwrap();
        assert_eq!(target.state.head.distribution.sharing.enabled, enabled);
    }
}
