//! Makes one build of aegis-updates send a Raft snapshot to the other, and checks that it arrived.

use std::fs;

use aegis_updates_fail_point::RAFT_SNAPSHOT_EVERY_ENV;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use serde_json::json;

use super::digests::STATE_PATH;
use super::mixed_cluster::{Build, MixedCluster};

/// The number of log entries between Raft snapshots. A member keeps a quarter as many entries before
/// its snapshot, and purges the rest.
const INTERVAL: u64 = 12;

/// Returns the environment that makes a daemon build a Raft snapshot every `INTERVAL` entries.
pub fn environment() -> Vec<(String, String)> {
    vec![(RAFT_SNAPSHOT_EVERY_ENV.to_owned(), INTERVAL.to_string())]
}

/// Replaces the daemon of `receiver` with `build`, and keeps it stopped until it can catch up only
/// from a Raft snapshot. All other members must run the other build, so that it does not matter
/// which of them leads.
pub async fn replace_daemon(mixed: &mut MixedCluster, receiver: &str, build: Build) {
    let mut senders = mixed.builds.borrow().clone();
    senders.remove(receiver);
    assert!(senders.values().all(|other| *other != build), "{senders:?}");
    let (peer, sender_build) = senders.first_key_value().unwrap();

    mixed.stop(receiver).await;
    let stopped_at = append_entry(mixed, peer).await;
    let needed = stopped_at + 2 * INTERVAL;
    let is_purged = async |mixed: &MixedCluster| {
        append_entry(mixed, peer).await;
        senders
            .keys()
            .all(|name| snapshot_index(mixed, name) >= needed)
            .then_some(())
    };
    mixed
        .poll_until(WAIT_TIMEOUT, "the logs are purged", is_purged)
        .await;

    // At the default interval the receiver builds no snapshot in this test, so a new one on its disk
    // came from the leader.
    assert!(snapshot_index(mixed, receiver) < needed);
    mixed.cluster.tools.environment.clear();
    mixed.start(receiver, build).await;
    mixed.cluster.tools.environment = environment();
    mixed.replaced_daemons += 1;
    let has_caught_up = async |mixed: &MixedCluster| {
        let index = snapshot_index(mixed, receiver);
        let (own, other) = tokio::join!(state(mixed, receiver), state(mixed, peer));
        (index >= needed && own? == other?).then_some(index)
    };
    let description =
        format!("{receiver} has installed a Raft snapshot and has the state of {peer}");
    let index = mixed
        .poll_until(WAIT_TIMEOUT, &description, has_caught_up)
        .await;
    println!(
        "Raft snapshot {sender_build:?} -> {build:?}: {receiver} stopped before index {stopped_at}, installed {index}"
    );
}

/// Commits an entry through a member, and returns the member's applied index.
async fn append_entry(mixed: &MixedCluster, name: &str) -> u64 {
    let body = json!({ "role": "viewer" });
    let response = mixed.post_until_available(name, "/tokens", &body).await;
    assert!(response.status.is_success(), "{response:?}");
    let index = async |mixed: &MixedCluster| Some(state(mixed, name).await?.0);
    mixed
        .poll_until(WAIT_TIMEOUT, "the member reports its state", index)
        .await
}

/// Returns a member's applied index and state digest.
async fn state(mixed: &MixedCluster, name: &str) -> Option<(u64, String)> {
    let address = mixed.address(name);
    let response = mixed.request(&address, "GET", STATE_PATH, None).await?;
    let state = &response.body["state"];
    Some((state["index"].as_u64()?, state["digest"].as_str()?.into()))
}

/// Returns the last log index in a host's newest Raft snapshot, or 0 if it has none. The files are
/// named `INDEX-TERM.image`.
fn snapshot_index(mixed: &MixedCluster, name: &str) -> u64 {
    let host = mixed.cluster.host(name).unwrap();
    let files = fs::read_dir(host.directory.join("updater/raft/images")).unwrap();
    let indexes = files.filter_map(|file| {
        let name = file.ok()?.file_name().into_string().ok()?;
        name.strip_suffix(".image")?.split_once('-')?.0.parse().ok()
    });
    indexes.max().unwrap_or(0)
}
