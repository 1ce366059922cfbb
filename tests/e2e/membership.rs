//! Tests membership changes: new addresses, lost, removed and replaced hosts, recovery from a
//! single survivor, and a restart after a long shutdown.

use std::path::Path;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use serde_json::json;

use crate::inputs::run_cases;
use crate::rounds::host_faults::FAKETIME;

/// Gives the host a new peer port from its next start, as if it had moved to another network.
/// Returns the new address.
fn change_peer_address(host: &mut Host) -> String {
    let old_address = host.ports.members.address();
    host.ports.members = Port::lease().unwrap();
    let new_address = host.ports.members.address();
    let text = std::fs::read_to_string(host.config_path()).unwrap();
    assert!(text.contains(&old_address), "{text}");
    std::fs::write(host.config_path(), text.replace(&old_address, &new_address)).unwrap();
    new_address
}

/// Waits until the cluster state records this peer address for the member.
async fn wait_for_peer_address(cluster: &Cluster, name: &str, address: &str) {
    wait_until(
        WAIT_TIMEOUT,
        "the cluster records the new address",
        async || {
            let Ok(response) = cluster.api.get("/cluster/members", WAIT_TIMEOUT).await else {
                return false;
            };
            let mut members = response["members"].as_array().unwrap().iter();
            members.any(|member| member["node"] == name && member["peer"] == address)
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_new_address_counts_toward_quorum() {
    let mut cluster = stage::cluster().await;
    let leader = cluster.leader().await.unwrap();
    let moved = cluster.others(&leader).remove(0);
    cluster.stop_daemon(&moved).await;
    let address = change_peer_address(cluster.host_mut(&moved).unwrap());
    cluster.start_daemon(&moved).unwrap();
    wait_for_peer_address(&cluster, &moved, &address).await;
    // With the leader down, the majority needs the moved member.
    cluster.kill_daemon(&leader).await;
    cluster.create_join_token("after").await;
}

/// After every address changes, running `cluster moved` on one host for each other node restores
/// the quorum.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_moved_reconnects_hosts_after_all_addresses_change() {
    let mut cluster = stage::cluster().await;
    let names = cluster.names();
    let mut addresses = Vec::new();
    for name in &names {
        let host = cluster.host_mut(name).unwrap();
        host.stop().await.unwrap();
        addresses.push(change_peer_address(host));
    }
    for name in &names {
        cluster.start_daemon(name).unwrap();
    }
    for name in &names {
        cluster.wait_for_api(name).await.unwrap();
    }
    for (name, address) in names.iter().zip(&addresses).skip(1) {
        run_cli_ok(&cluster, &names[0], &["cluster", "moved", name, address]).await;
    }
    cluster.create_join_token("after").await;
    for (name, address) in names.iter().zip(&addresses) {
        wait_for_peer_address(&cluster, name, address).await;
    }
}

/// Returns whether the host has the key of the cluster's certificate authority (CA), which is
/// needed to admit a new member.
fn has_ca_key(directory: &Path) -> bool {
    directory.join("updater/tls/ca.key").exists()
}

#[tokio::test(flavor = "multi_thread")]
async fn new_host_joins_after_first_host_is_lost() {
    let mut cluster = stage::cluster().await;
    let root = cluster.directory().to_owned();
    wait_until(WAIT_TIMEOUT, "every voter holds the CA's key", async || {
        let mut names = cluster.names().into_iter();
        names.all(|name| has_ca_key(&root.join(name)))
    })
    .await;
    cluster.kill_daemon("n1").await;
    std::fs::remove_dir_all(root.join("n1/updater")).unwrap();
    stage::remove_member(&cluster, "n1").await;

    add_host(&mut cluster, "n4").await;
    wait_for_voters(&cluster, 3).await;
}

/// Creates a host with its own database, and joins it to the cluster.
async fn add_host(cluster: &mut Cluster, name: &str) {
    let root = cluster.directory().to_owned();
    let host = Host::new(&root, name).unwrap();
    let peers: Vec<String> = cluster.databases().into_values().collect();
    host.configure(&cluster.tools.timings, &peers, "http://127.0.0.1/")
        .unwrap();
    cluster.installed.copy(&host.install_path()).await.unwrap();
    cluster.hosts.push(host);
    join_cluster(cluster, name).await;
}

/// Runs `cluster join` on the host as documented, and starts its daemon.
async fn join_cluster(cluster: &mut Cluster, name: &str) {
    let host = cluster.host(name).unwrap();
    let token = cluster.create_join_token(&format!("join-{name}")).await;
    let secret = token["secret"].as_str().unwrap();
    let joined = host
        .join(stage::command(cluster, name), secret)
        .await
        .unwrap();
    assert!(joined.status.success(), "{joined:?}");
    cluster.start_daemon(name).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_host_rejoins_without_database_restart() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    wait_for_voters(&cluster, 3).await;
    let database_instance = || observer.instance("n2");
    let before = database_instance();
    run_cli_ok(&cluster, "n3", &["cluster", "remove", "n2", "--yes"]).await;
    cluster.stop_daemon("n2").await;
    join_cluster(&mut cluster, "n2").await;
    wait_for_voters(&cluster, 3).await;
    cluster.wait_for_api("n2").await.unwrap();
    assert!(before.is_some());
    assert_eq!(
        database_instance(),
        before,
        "the database must not have been restarted"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rejoined_canary_keeps_its_labels_and_is_rolled_back() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    wait_for_voters(&cluster, 3).await;
    let roll = "au node label n2 rack=r7; au node label n3 rack=r7; mint 1.1.0 a
        roll 1.1.0 --url $WEB/a --sha256 $(sha a) --nodes n2,n3 --canary 1 || says canary au status";
    run_cases(&cluster, &[("roll the canary", roll)]).await;
    let response = cluster.get("/nodes/n2").await;
    let canary = if response["node"]["version"] == "1.1.0" {
        "n2"
    } else {
        "n3"
    };
    cluster.stop_daemon(canary).await;
    let remove = format!("within 60 au cluster remove {canary}");
    run_cases(&cluster, &[("remove it", &remove)]).await;
    let data_dir = cluster.directory().join(canary).join("updater");
    for name in ["raft", "tls", "member.json"] {
        std::fs::rename(
            data_dir.join(name),
            cluster.directory().join(format!("damaged-{name}")),
        )
        .unwrap();
    }
    join_cluster(&mut cluster, canary).await;
    wait_for_voters(&cluster, 3).await;
    let roll_back = format!(
        "says r7 au node show {canary}; within 20 says Updated au plan show p-1 --output json
        au rollback; within 20 says '^OK 3 nodes on 1.0.0' au status"
    );
    run_cases(&cluster, &[("roll it back", &roll_back)]).await;
}

async fn wait_for_voters(cluster: &Cluster, count: usize) {
    wait_until(
        WAIT_TIMEOUT,
        "the cluster has the expected number of voters",
        async || {
            let response = cluster.api.get("/cluster", WAIT_TIMEOUT).await;
            response.is_ok_and(|response| response["voters"].as_array().unwrap().len() == count)
        },
    )
    .await;
}

/// Two of three hosts are lost, so the survivor runs `cluster recover` and two new hosts join it.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_recovers_from_single_survivor() {
    let mut cluster = stage::cluster().await;
    let root = cluster.directory().to_owned();
    wait_until(WAIT_TIMEOUT, "every voter holds the CA's key", async || {
        has_ca_key(&root.join("n3"))
    })
    .await;
    cluster.create_join_token("before").await;
    cluster.kill_daemon("n3").await;
    let config = root.join("n3/config.toml");
    let recover = [
        "cluster",
        "recover",
        "--yes",
        "--config",
        config.to_str().unwrap(),
    ];
    // Recovery must fail while the other members are up, or it would create a second cluster.
    let refused = run_cli(&cluster, "n3", &recover).await;
    assert!(
        !refused.status.success(),
        "recovery must fail while the other members are up"
    );
    for lost in ["n1", "n2"] {
        cluster.kill_daemon(lost).await;
    }
    run_cli_ok(&cluster, "n3", &recover).await;
    cluster.start_daemon("n3").unwrap();
    cluster.create_join_token("after").await;
    cluster.start_daemon("n1").unwrap();
    wait_until(WAIT_TIMEOUT, "n1 reports its removal", async || {
        let status = run_cli(&cluster, "n1", &["status"]).await;
        String::from_utf8_lossy(&status.stdout).contains("n1 was removed by a recovery")
    })
    .await;
    cluster.kill_daemon("n1").await;
    for lost in ["n1", "n2"] {
        run_cli_ok(&cluster, "n3", &["cluster", "remove", lost, "--yes"]).await;
    }
    for new in ["n4", "n5"] {
        add_host(&mut cluster, new).await;
    }
    wait_for_voters(&cluster, 3).await;
    let response = cluster.get("/cluster").await;
    // The incarnation starts at 1, and each recovery increments it.
    assert_eq!(response["incarnation"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_replace_swaps_the_leader_for_a_new_member() {
    let mut cluster = stage::cluster().await;
    wait_for_voters(&cluster, 3).await;
    add_host(&mut cluster, "n4").await;
    let leader = cluster.leader().await.unwrap();
    wait_for(
        WAIT_TIMEOUT,
        "n4 has caught up and replaces the leader",
        async || {
            let replace = ["cluster", "replace", &leader, "--with", "n4", "--yes"];
            let output = run_cli(&cluster, &leader, &replace).await;
            output.status.success().then_some(())
        },
    )
    .await;
    wait_for_voters(&cluster, 3).await;
    let response = cluster.get("/cluster/members").await;
    let members = response["members"].as_array().unwrap();
    let role = |name: &str| {
        members
            .iter()
            .find(|member| member["node"] == name)
            .map(|found| found["role"].clone())
    };
    assert_eq!(role("n4"), Some(json!("voter")));
    assert_eq!(role(&leader), None);
}

/// After 400 days the API token has expired, but the members still form a quorum and can create
/// join tokens.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn cluster_restarts_after_400_days() {
    assert!(Path::new(FAKETIME).exists(), "this test needs libfaketime");
    let mut cluster = stage::cluster().await;
    let environment = [
        ("LD_PRELOAD", FAKETIME),
        ("FAKETIME", "+400d"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
    for name in cluster.names() {
        cluster.stop_daemon(&name).await;
    }
    cluster.tools.environment.extend(environment);
    for name in cluster.names() {
        cluster.start_daemon(&name).unwrap();
    }
    let response = cluster.api.get("/cluster", WAIT_TIMEOUT).await;
    assert!(response.is_err(), "the token must have expired");
    wait_until(WAIT_TIMEOUT, "a host can create a join token", async || {
        let token_created = run_cli(&cluster, "n2", &["cluster", "join-token"]).await;
        token_created.status.success()
    })
    .await;
}
