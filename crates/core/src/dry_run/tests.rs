//! Tests the predicted outcome of a plan for each fault.

use std::collections::BTreeMap;

use super::{Wrong, play};
use crate::plans::strategy::{OnNodeFailure, Strategy};
use crate::state_machine::test_log::{Log, spec};

/// Returns a line per fault: the final status, the node count per version, and the most nodes out
/// of rotation at once.
fn ends(strategy: &Strategy) -> Vec<String> {
    let log = Log::of(3);
    let healthy = BTreeMap::new();
    let play = |wrong: Wrong| {
        let played = play(&log.state, &healthy, &spec(strategy.clone()), wrong).unwrap();
        let runs = played.runs.iter();
        let runs = runs.map(|(version, count)| format!("{version} on {count}"));
        let runs: Vec<String> = runs.collect();
        let (status, away) = (played.status.name(), played.away_most);
        format!("{wrong:?}: {status}, {}, {away}", runs.join(" and "))
    };
    Wrong::ALL.map(play).into()
}

#[test]
fn each_thing_that_goes_wrong_ends_as_the_strategy_says() {
    let usual = [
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
    assert_eq!(ends(&Strategy::default()), usual);
    let pauses = Strategy {
        on_node_failure: OnNodeFailure::Pause,
        ..Strategy::default()
    };
    let ends = ends(&pauses);
    assert_eq!(
        ends[8],
        "NeverHealthy: Paused, 1.0.0 on 2 and 1.1.0 on 1, 1"
    );
    assert_eq!(ends[14], usual[14]);
}
