//! What must hold during and after an upgrade.

use std::collections::BTreeSet;

use aegis_updates_api::journal::{Journal, Record};
use aegis_updates_api::tokens::Tokens;
use aegis_updates_testbed::api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use super::builds::Build;
use super::mixed_cluster::MixedCluster;
use super::writer::Writer;

/// Waits until every host on the side with the majority has acknowledged another write.
pub async fn majority_accepts_writes(mixed: &MixedCluster, writer: &Writer) {
    for name in mixed.controlling_side() {
        let member = mixed.address(&name);
        let before = writer.count(&member);
        let has_written = async || writer.count(&member) > before;
        let description = format!("{name} acknowledges a write");
        wait_until(WAIT_TIMEOUT, &description, has_written).await;
    }
}

/// Waits until `status` on an upgraded host names exactly the hosts that remain.
pub async fn status_names_remaining_hosts(mixed: &mut MixedCluster, host: &str) {
    mixed.use_binary_of(host);
    let remaining = mixed.remaining();
    let names_them = async || {
        let output = run_cli(&mixed.cluster, host, &["status"]).await;
        let status = String::from_utf8(output.stdout).unwrap();
        let mut lines = status.lines();
        let line = lines.find(|line| line.contains("an older aegis-updates"))?;
        let mut named = mixed.cluster.names();
        named.retain(|name| line.contains(name));
        (named == remaining).then_some(status)
    };
    let description = format!("status on {host} names {remaining:?}");
    let status = wait_for(WAIT_TIMEOUT, &description, names_them).await;
    assert!(!status.contains("cluster recover"), "{status}");
}

pub async fn status_is_ok(mixed: &mut MixedCluster) {
    for name in mixed.cluster.names() {
        mixed.use_binary_of(&name);
        let passes = async || {
            let output = run_cli(&mixed.cluster, &name, &["status", "--check"]).await;
            output.status.success()
        };
        let description = format!("status --check passes on {name}");
        wait_until(WAIT_TIMEOUT, &description, passes).await;
    }
}

/// Checks that all members have one state and one journal, and returns that journal.
pub async fn members_agree(cluster: &Cluster) -> Vec<Record> {
    let members = &cluster.api.members;
    let at_one_index = async || {
        let path = "/cluster?consistency=local&digest=true";
        let reads = members.iter().map(|member| get(cluster, member, path));
        let bodies = join_all(reads).await.into_iter();
        let states = Vec::from_iter(bodies.map(|body| body["state"].clone()));
        let is_level = states.iter().all(|it| it["index"] == states[0]["index"]);
        is_level.then_some(states)
    };
    let states = wait_for(WAIT_TIMEOUT, "the members are level", at_one_index).await;
    assert!(states[0]["digest"].is_string(), "{states:?}");
    assert!(states.iter().all(|it| *it == states[0]), "{states:?}");

    let index = states[0]["index"].as_u64().unwrap();
    let first = journal(cluster, &members[0], index).await;
    for member in &members[1..] {
        let other = journal(cluster, member, index).await;
        let difference = first.iter().zip(&other).find(|(a, b)| a != b);
        assert_eq!(difference, None, "the journal of {member} differs");
        assert_eq!(first.len(), other.len(), "the journal of {member} differs");
    }
    first
}

pub async fn every_member_has_tokens(cluster: &Cluster, acknowledged: &BTreeSet<String>) {
    for member in &cluster.api.members {
        let body = get(cluster, member, "/tokens?consistency=local").await;
        let stored: Tokens = api::parse(body).unwrap();
        let stored = BTreeSet::from_iter(stored.tokens.into_iter().map(|token| token.id));
        let lost = Vec::from_iter(acknowledged.difference(&stored));
        assert!(lost.is_empty(), "{member} has lost {lost:?}");
    }
}

/// Checks that the previous release refuses a converted store, and leaves it usable.
pub async fn previous_release_refuses_to_start(mixed: &mut MixedCluster, name: &str) {
    mixed.cluster.stop_daemon(name).await;
    let mut released = Command::new(Build::Released.program());
    let directory = &mixed.cluster.host(name).unwrap().directory;
    daemon::serve(released.as_std_mut(), directory);
    released.kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT, released.output()).await;
    let output = output.unwrap().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("start the newer daemon"), "{stderr}");
    assert_eq!(output.status.code(), Some(70), "{stderr}");
    mixed.start(name).await;
}

/// Returns a member's own journal, up to the log index `last`.
async fn journal(cluster: &Cluster, member: &str, last: u64) -> Vec<Record> {
    let mut records = Vec::new();
    let mut cursor = String::new();
    loop {
        let path = format!("/journal?limit=500{cursor}");
        let page: Journal = api::parse(get(cluster, member, &path).await).unwrap();
        records.extend(page.records.into_iter().filter(|it| it.index <= last));
        let Some(next) = page.next_cursor else {
            return records;
        };
        cursor = format!("&cursor={next}");
    }
}

async fn get(cluster: &Cluster, member: &str, path: &str) -> Value {
    let read = async || {
        let api = &cluster.api;
        let response = api.request_within(member, "GET", path, None, None, WAIT_TIMEOUT);
        response.await.ok()?.into_success(path).ok()
    };
    wait_for(WAIT_TIMEOUT, &format!("{member} returns {path}"), read).await
}
