//! Crashes a member at each fail point of receiving and installing a Raft snapshot. The member
//! needs one because the leader purged its log while the member was down.

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

use super::armed;
use super::labels::{Scene, chosen};
use crate::tally::Tally;

/// Enough entries for several snapshots. If the only one is still being built when the member
/// returns, the member catches up from the log.
const ENTRIES: usize = 100;
/// The leader keeps log entries that it is trying to send. The member then gets those instead of a
/// snapshot, so the test retries.
const TRIES: usize = 3;
const IMAGE_WITHIN: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn a_member_dies_at_each_label_of_an_image_that_it_gets() {
    let mut tally = Tally::new("fail-points-image");
    let labels = chosen(|scene| scene == Scene::Behind);
    if labels.is_empty() {
        return tally.end();
    }
    let mut cluster = armed::cluster().await;
    let leader = wait_for(PATIENCE, "a leader is elected", async || {
        cluster.leader().await.ok()
    })
    .await;
    let names = cluster.names();
    let away = names.into_iter().find(|name| *name != leader).unwrap();
    cluster.host_mut(&away).unwrap().kill().await.unwrap();
    for (label, _) in labels {
        let mut died = Err(String::new());
        for _ in 0..TRIES {
            died = gets_an_image(&mut cluster, &away, label).await;
            println!("{label:<24}{died:?}");
            if died.is_ok() {
                break;
            }
        }
        tally.ran(label, died.map(|()| "died".to_owned()));
    }
    cluster.start_daemon(&away).unwrap();
    armed::members_agree(&cluster).await;
    tally.end();
}

/// Starts the member far behind the others and waits for it to die at `label`. The member is always
/// down on return.
async fn gets_an_image(cluster: &mut Cluster, away: &str, label: &str) -> Result<(), String> {
    is_missed(cluster, away).await;
    lengthen(cluster).await;
    let directory = cluster.host(away).unwrap().directory.clone();
    armed::arm(&directory, label, 1);
    cluster.start_daemon(away).unwrap();
    let host = cluster.host_mut(away).unwrap();
    let died = armed::died(host, label, IMAGE_WITHIN).await;
    if died.is_err() {
        let _ = host.kill().await;
    }
    armed::disarm(&directory);
    died
}

/// Waits until the leader reports the member as unreachable. Until then, it keeps the entries that
/// it is about to send.
async fn is_missed(cluster: &Cluster, away: &str) {
    wait_for(
        PATIENCE,
        "the leader sees the member as unreachable",
        async || {
            let nodes = cluster.api.get("/nodes", PATIENCE).await.ok()?;
            let mut nodes = nodes["nodes"].as_array()?.iter();
            let node = nodes.find(|node| node["node"] == away)?;
            (node["reachable"] == false).then_some(())
        },
    )
    .await;
}

/// Appends enough entries that the leader purges those which the stopped member needs.
async fn lengthen(cluster: &Cluster) {
    let began_ms = cluster.tools.clock.now_ms();
    for number in 0..ENTRIES {
        let key = format!("lengthen-{began_ms}-{number}");
        let path = "/cluster/join-tokens";
        let made = cluster.api.post(path, &json!({}), &key, PATIENCE).await;
        made.unwrap();
    }
}
