//! Tests the append times from which a new leader measures an outage. The members share one clock,
//! so their times can be compared.

use aegis_updates_raft::network::{FaultAction, MessageKind};
use aegis_updates_raft::store::{HostClock, SystemClock};

use super::network::stable_cluster_with_faults;
use super::support::{assert_converged, eventually, put};

/// How many heartbeats the leader sends, to both followers, while member 3 receives no entries.
const OUTAGE_HEARTBEATS: usize = 60;

/// If the member recorded the arrival time and then won an election, it would see no outage.
#[tokio::test(flavor = "multi_thread")]
async fn entry_replicated_after_an_outage_keeps_its_time() {
    let (_cluster, faults, hosts) = stable_cluster_with_faults().await;
    faults.set(Some(|_, to, kind| match (to, kind) {
        (3, MessageKind::Append) => FaultAction::Refuse,
        _ => FaultAction::Pass,
    }));
    put(&hosts[0], "a", "2").await.unwrap();
    let heartbeats = || faults.sent(1, MessageKind::Heartbeat);
    let target = heartbeats() + OUTAGE_HEARTBEATS;
    eventually("the leader has sent the heartbeats", || {
        heartbeats() >= target
    })
    .await;
    let healed_ms = SystemClock::new().unwrap().now().boottime_ms;
    faults.set(None);
    assert_converged(&[&hosts[0], &hosts[2]]).await;
    let [leader, late] = [0, 2].map(|index| hosts[index].member.idle_since().unwrap());
    assert_eq!(late.index, leader.index);
    let outage_ms = healed_ms - leader.boottime_ms;
    let difference_ms = late.boottime_ms.abs_diff(leader.boottime_ms);
    assert!(difference_ms < outage_ms, "{leader:?}, {late:?}");
}
