//! Tests how the discovery and sharing policies are stored.

use aegis_updates_model::releases::distribution::SharingPolicy;

use crate::state_machine::commands::{Command, PublishPolicy};
use crate::state_machine::managed_state;
use crate::state_machine::test_log::TestCluster;

fn disable_sharing() -> Command {
    PublishPolicy::Sharing(SharingPolicy { enabled: false }).into()
}

#[test]
fn backup_restores_policies() {
    let mut source = TestCluster::with_nodes(3);
    source.apply_as_operator(disable_sharing()).unwrap();
    let rows = managed_state::rows(&source.state).unwrap();
    let mut target = TestCluster::with_nodes(3);
    managed_state::import(&mut target.state, &rows).unwrap();
    assert!(!target.state.head.distribution.sharing.enabled);
}
