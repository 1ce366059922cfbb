//! Crashes a member at each fail point of receiving and installing a Raft snapshot. The member
//! needs one because the leader purged its log while the member was down.

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::tally::Tally;

use super::control;
use super::labels::{Scenario, selected_labels};

/// Enough entries for several snapshots. If the only one is still being built when the member
/// returns, the member catches up from the log.
const ENTRIES: usize = 100;
/// The leader keeps log entries that it is trying to send. The member then gets those instead of a
/// snapshot, so the test retries.
const TRIES: usize = 3;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow sweep: cargo xtask test --real"]
async fn snapshot_install_recovers_from_each_fail_point() {
    let mut tally = Tally::new("fail-points-image");
    let labels = selected_labels(|scenario| scenario == Scenario::Behind);
    assert!(
        !labels.is_empty(),
        "LABELS selects no fail point of this test"
    );
    let mut cluster = control::cluster().await;
    let leader = cluster.wait_for_leader().await;
    let lagging = cluster.others(&leader).remove(0);
    cluster.kill_daemon(&lagging).await;
    for (label, _) in labels {
        let mut crash_result = Err(String::new());
        for _ in 0..TRIES {
            crash_result = crash_during_snapshot(&mut cluster, &lagging, label).await;
            println!("{label:<24}{crash_result:?}");
            if crash_result.is_ok() {
                break;
            }
        }
        tally.record(label, crash_result.map(|()| "died".to_owned()));
    }
    cluster.start_daemon(&lagging).unwrap();
    control::wait_until_members_agree(&cluster).await;
    tally.finish();
}

/// Starts the member far behind the others and waits for it to die at `label`. The member is always
/// down on return.
async fn crash_during_snapshot(
    cluster: &mut Cluster,
    lagging: &str,
    label: &str,
) -> Result<(), String> {
    wait_until_unreachable(cluster, lagging).await;
    append_entries(cluster).await;
    let directory = cluster.host(lagging).unwrap().directory.clone();
    control::arm(&directory, label, 1);
    cluster.start_daemon(lagging).unwrap();
    let host = cluster.host_mut(lagging).unwrap();
    let crash_result = control::wait_for_crash(host, label, SNAPSHOT_TIMEOUT).await;
    if crash_result.is_err() {
        let _ = host.kill().await;
    }
    control::disarm(&directory);
    crash_result
}

/// Waits until the leader reports the member as unreachable. Until then, it keeps the entries that
/// it is about to send.
async fn wait_until_unreachable(cluster: &Cluster, lagging: &str) {
    wait_for(
        WAIT_TIMEOUT,
        "the leader sees the member as unreachable",
        async || {
            let nodes = cluster.api.get("/nodes", WAIT_TIMEOUT).await.ok()?;
            let mut nodes = nodes["nodes"].as_array()?.iter();
            let node = nodes.find(|node| node["node"] == lagging)?;
            (node["reachable"] == false).then_some(())
        },
    )
    .await;
}

/// Appends enough entries that the leader purges those which the stopped member needs.
async fn append_entries(cluster: &Cluster) {
    let began_ms = cluster.tools.clock.now_ms();
    for number in 0..ENTRIES {
        let key = format!("lengthen-{began_ms}-{number}");
        cluster.create_join_token(&key).await;
    }
}
