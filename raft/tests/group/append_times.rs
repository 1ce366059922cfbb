//! Tests the append times from which a new leader measures an outage. The members share one clock,
//! so their times can be compared.

use std::time::Duration;

use aegis_updates_raft::network::{FaultAction, MessageKind};

use super::network::cluster_with_faults;
use super::support::{assert_converged, put};

/// How long member 3 receives heartbeats but no entries.
const OUTAGE: Duration = Duration::from_secs(3);

/// If the member recorded the arrival time and then won an election, it would see no outage.
#[tokio::test(flavor = "multi_thread")]
async fn entry_replicated_after_an_outage_keeps_its_time() {
    let (_cluster, faults, hosts) = cluster_with_faults().await;
    faults.set(Some(|_, to, kind| match (to, kind) {
        (3, MessageKind::Append) => FaultAction::Refuse,
        _ => FaultAction::Pass,
    }));
    put(&hosts[0], "a", "2").await.unwrap();
    tokio::time::sleep(OUTAGE).await;
    faults.set(None);
    assert_converged(&[&hosts[0], &hosts[2]]).await;
    let [leader, late] = [0, 2].map(|index| hosts[index].member.idle_since().unwrap());
    assert_eq!(late.index, leader.index);
    let difference = Duration::from_millis(late.boottime_ms.abs_diff(leader.boottime_ms));
    assert!(difference < OUTAGE, "{leader:?}, {late:?}");
}
