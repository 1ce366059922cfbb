//! Tests membership changes: new addresses, lost, removed and replaced hosts, recovery from a
//! single survivor, and a restart after a long shutdown.

use std::path::Path;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{PATIENCE, told, typed};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use serde_json::{Value, json};

use crate::rounds::machine::FAKETIME;

/// Gives the host a new peer port from its next start, as if it had moved to another network.
/// Returns the new address.
fn moves(host: &mut Host) -> String {
    let before = host.ports.members.address();
    host.ports.members = Port::lease().unwrap();
    let now = host.ports.members.address();
    let text = std::fs::read_to_string(host.config_path()).unwrap();
    assert!(text.contains(&before), "{text}");
    std::fs::write(host.config_path(), text.replace(&before, &now)).unwrap();
    now
}

/// Creates a join token, which also proves that the cluster accepts writes.
async fn written(cluster: &Cluster, key: &str) -> Value {
    let (path, body) = ("/cluster/join-tokens", json!({}));
    let written = cluster.api.post(path, &body, key, PATIENCE).await;
    written.unwrap()
}

/// Waits until the cluster state records this peer address for the member.
async fn is_told_at(cluster: &Cluster, name: &str, address: &str) {
    wait_until(PATIENCE, "the log knows the new address", async || {
        let Ok(seen) = cluster.api.get("/cluster/members", PATIENCE).await else {
            return false;
        };
        let mut members = seen["members"].as_array().unwrap().iter();
        members.any(|member| member["node"] == name && member["peer"] == address)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_address_a_member_that_moved_is_found_and_counts() {
    let mut cluster = stage::cluster().await;
    let leader = cluster.leader().await.unwrap();
    let moved = cluster.names().into_iter().find(|name| *name != leader);
    let moved = moved.unwrap();
    cluster.host_mut(&moved).unwrap().stop().await.unwrap();
    let address = moves(cluster.host_mut(&moved).unwrap());
    cluster.start_daemon(&moved).unwrap();
    is_told_at(&cluster, &moved, &address).await;
    // With the leader down, the majority needs the moved member.
    cluster.host_mut(&leader).unwrap().kill().await.unwrap();
    written(&cluster, "after").await;
}

/// After every address changes, running `cluster moved` on one host for each other node restores
/// the quorum.
#[tokio::test(flavor = "multi_thread")]
async fn hosts_that_all_moved_find_each_other_by_one_command_for_each() {
    let mut cluster = stage::cluster().await;
    let names = cluster.names();
    let mut addresses = Vec::new();
    for name in &names {
        let host = cluster.host_mut(name).unwrap();
        host.stop().await.unwrap();
        addresses.push(moves(host));
    }
    for name in &names {
        cluster.start_daemon(name).unwrap();
    }
    for name in &names {
        cluster.answers(name).await.unwrap();
    }
    for (name, address) in names.iter().zip(&addresses).skip(1) {
        told(&cluster, &names[0], &["cluster", "moved", name, address]).await;
    }
    written(&cluster, "after").await;
    for (name, address) in names.iter().zip(&addresses) {
        is_told_at(&cluster, name, address).await;
    }
}

fn holds_the_key(directory: &Path) -> bool {
    directory.join("updater/tls/ca.key").exists()
}

#[tokio::test(flavor = "multi_thread")]
async fn first_host_gone_without_the_first_host_the_others_admit_a_new_one() {
    let mut cluster = stage::cluster().await;
    let root = cluster.directory().to_owned();
    wait_until(PATIENCE, "every voter holds the CA's key", async || {
        let mut names = cluster.names().into_iter();
        names.all(|name| holds_the_key(&root.join(name)))
    })
    .await;
    cluster.host_mut("n1").unwrap().kill().await.unwrap();
    std::fs::remove_dir_all(root.join("n1/updater")).unwrap();
    let member = cluster.host("n2").unwrap().ports.api.address();
    wait_for(PATIENCE, "it is removed", async || {
        let path = "/cluster/members/n1";
        let removed = cluster
            .api
            .at(&member, "DELETE", path, None, Some("remove"));
        removed.await.ok()?.status.is_success().then_some(())
    })
    .await;

    joins(&mut cluster, "n4").await;
    votes(&cluster, 3).await;
}

/// Creates a host with its own database, and joins it to the cluster.
async fn joins(cluster: &mut Cluster, name: &str) {
    let root = cluster.directory().to_owned();
    let host = Host::new(&root, name).unwrap();
    let peers: Vec<String> = cluster.databases().into_values().collect();
    host.configure(&cluster.tools.timings, &peers, "http://127.0.0.1/")
        .unwrap();
    cluster.installed.copy(&host.install_path()).await.unwrap();
    cluster.hosts.push(host);
    is_admitted(cluster, name).await;
}

/// Runs `cluster join` on the host as documented, and starts its daemon.
async fn is_admitted(cluster: &mut Cluster, name: &str) {
    let host = cluster.host(name).unwrap();
    let (file, config) = (host.directory.join("join-token"), host.config_path());
    let token = written(cluster, &format!("join-{name}")).await;
    std::fs::write(&file, token["secret"].as_str().unwrap()).unwrap();
    let (config, file) = (config.to_str().unwrap(), file.to_str().unwrap());
    let join = [
        "cluster",
        "join",
        "--config",
        config,
        "--join-token-file",
        file,
    ];
    told(cluster, name, &join).await;
    cluster.start_daemon(name).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_host_returns_a_host_that_was_removed_joins_again_with_the_database_that_runs() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    votes(&cluster, 3).await;
    let life = || observer.record().running("n2").map(|process| process.life);
    let before = life();
    told(&cluster, "n3", &["cluster", "remove", "n2", "--yes"]).await;
    cluster.host_mut("n2").unwrap().stop().await.unwrap();
    is_admitted(&mut cluster, "n2").await;
    votes(&cluster, 3).await;
    cluster.answers("n2").await.unwrap();
    assert!(before.is_some());
    assert_eq!(life(), before, "the database must not have been restarted");
}

async fn votes(cluster: &Cluster, count: usize) {
    wait_until(
        PATIENCE,
        "the cluster has the expected number of voters",
        async || {
            let seen = cluster.api.get("/cluster", PATIENCE).await;
            seen.is_ok_and(|seen| seen["voters"].as_array().unwrap().len() == count)
        },
    )
    .await;
}

/// Two of three hosts are lost, so the survivor runs `cluster recover` and two new hosts join it.
#[tokio::test(flavor = "multi_thread")]
async fn one_host_that_is_left_goes_on_and_others_join() {
    let mut cluster = stage::cluster().await;
    let root = cluster.directory().to_owned();
    wait_until(PATIENCE, "every voter holds the CA's key", async || {
        holds_the_key(&root.join("n3"))
    })
    .await;
    written(&cluster, "before").await;
    cluster.host_mut("n3").unwrap().kill().await.unwrap();
    let config = root.join("n3/config.toml");
    let recover = [
        "cluster",
        "recover",
        "--yes",
        "--config",
        config.to_str().unwrap(),
    ];
    // Recovery must fail while the other members are up, or it would create a second cluster.
    let refused = typed(&cluster, "n3", &recover).await;
    assert!(!refused.status.success(), "the others are there");
    for lost in ["n1", "n2"] {
        cluster.host_mut(lost).unwrap().kill().await.unwrap();
        std::fs::remove_dir_all(root.join(lost).join("updater")).unwrap();
    }
    told(&cluster, "n3", &recover).await;
    cluster.start_daemon("n3").unwrap();
    written(&cluster, "after").await;
    for lost in ["n1", "n2"] {
        told(&cluster, "n3", &["cluster", "remove", lost, "--yes"]).await;
    }
    for new in ["n4", "n5"] {
        joins(&mut cluster, new).await;
    }
    votes(&cluster, 3).await;
    let seen = cluster.api.get("/cluster", PATIENCE).await.unwrap();
    assert_eq!(seen["incarnation"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_takes_the_place_of_another() {
    let mut cluster = stage::cluster().await;
    votes(&cluster, 3).await;
    joins(&mut cluster, "n4").await;
    let leader = cluster.leader().await.unwrap();
    wait_for(PATIENCE, "the new one has caught up", async || {
        let replace = ["cluster", "replace", &leader, "--with", "n4", "--yes"];
        let done = typed(&cluster, &leader, &replace).await;
        done.status.success().then_some(())
    })
    .await;
    votes(&cluster, 3).await;
    let seen = cluster.api.get("/cluster/members", PATIENCE).await.unwrap();
    let members = seen["members"].as_array().unwrap();
    let role = |name: &str| {
        members
            .iter()
            .find(|member| member["node"] == name)
            .map(|found| found["role"].clone())
    };
    assert_eq!(role("n4"), Some(json!("voter")));
    assert_eq!(role(&leader), None);
}

/// Only tokens have expired after 400 days, and a host can create new ones.
#[tokio::test(flavor = "multi_thread")]
async fn after_90_days_a_cluster_that_starts_400_days_later_goes_on() {
    if !Path::new(FAKETIME).exists() {
        println!("skipped: needs libfaketime");
        return;
    }
    let mut cluster = stage::cluster().await;
    let environment = [
        ("LD_PRELOAD", FAKETIME),
        ("FAKETIME", "+400d"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    for name in cluster.names() {
        cluster.host_mut(&name).unwrap().stop().await.unwrap();
    }
    cluster.tools.environment.extend(environment);
    for name in cluster.names() {
        cluster.start_daemon(&name).unwrap();
    }
    let late = cluster.api.get("/cluster", PATIENCE).await;
    assert!(late.is_err(), "the token must have expired");
    wait_until(PATIENCE, "a host admits others", async || {
        let admits = typed(&cluster, "n2", &["cluster", "join-token"]).await;
        admits.status.success()
    })
    .await;
}
