//! Tests the outcome that a dry run predicts for each injected fault, when it simulates an update
//! of three nodes from 1.0.0 to 1.1.0.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::test_log::{TestCluster, spec};
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};

use super::simulate;
use crate::fault::Fault;

/// Returns a line per fault: the final status, the node count per version, and the most nodes out
/// of rotation at once.
fn outcomes(strategy: &Strategy) -> Vec<String> {
    let cluster = TestCluster::with_nodes(3);
    let healthy = BTreeMap::new();
    let describe = |fault: Fault| {
        let outcome = simulate(&cluster.state, &healthy, &spec(strategy.clone()), fault).unwrap();
        let versions = outcome.nodes_by_version.iter();
        let versions = versions.map(|(version, count)| format!("{version} on {count}"));
        let versions: Vec<String> = versions.collect();
        let (status, max_out_of_rotation) = (outcome.status.name(), outcome.max_out_of_rotation);
        format!(
            "{fault:?}: {status}, {}, {max_out_of_rotation}",
            versions.join(" and ")
        )
    };
    Fault::ALL.map(describe).into()
}

#[test]
fn each_fault_ends_as_strategy_specifies() {
    let default_outcomes = [
        "Nothing: Completed, 1.1.0 on 3, 1",
        "NotFetched: Failed, 1.0.0 on 3, 0",
        "NotBackedUp: Failed, 1.0.0 on 3, 0",
        "NotDrained: RolledBack, 1.0.0 on 3, 1",
        "NotFlushed: RolledBack, 1.0.0 on 3, 1",
        "NotSwapped: RolledBack, 1.0.0 on 3, 1",
        "NeverStops: RolledBack, 1.0.0 on 3, 1",
        "NeverStarts: RolledBack, 1.0.0 on 3, 1",
        "NeverHealthy: RolledBack, 1.0.0 on 3, 1",
        "NeverRejoins: RolledBack, 1.0.0 on 3, 1",
        "DiesLater: RolledBack, 1.0.0 on 3, 1",
        // The other nodes stay on the new release.
        "LastNeverHealthy: Failed, 1.0.0 on 1 and 1.1.0 on 2, 1",
        // The plan waits for the host or for an operator.
        "HostLost: Paused, 1.0.0 on 2, 1",
        "LeaderLost: Completed, 1.1.0 on 3, 1",
        "QuorumLost: RolledBack, 1.0.0 on 3, 1",
    ];
    assert_eq!(outcomes(&Strategy::default()), default_outcomes);
    let pausing_strategy = Strategy {
        on_node_failure: OnNodeFailure::Pause,
        ..Strategy::default()
    };
    let outcomes = outcomes(&pausing_strategy);
    // Index 8 is `NeverHealthy`, and 14 is `QuorumLost`.
    assert_eq!(
        outcomes[8],
        "NeverHealthy: Paused, 1.0.0 on 2 and 1.1.0 on 1, 1"
    );
    assert_eq!(outcomes[14], default_outcomes[14]);
}
