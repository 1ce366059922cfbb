//! Tests a member whose data directory is restored from an old backup. No acknowledged write is
//! lost, its database keeps running, and the commands in its log rejoin it to the cluster.

use std::path::Path;
use std::process::Command;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};

/// The entries of the data directory to back up. The files that the running supervisor uses are
/// excluded.
const MEMBER: [&str; 4] = ["raft", "ledger", "tls", "member.json"];

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for name in MEMBER {
        let _ = std::fs::remove_dir_all(to.join(name));
        let mut copied = Command::new("cp");
        copied.arg("-a").arg(from.join(name)).arg(to);
        assert!(copied.status().unwrap().success(), "{name}");
    }
}

fn said(host: &Host, words: &str) -> bool {
    let log = std::fs::read_to_string(host.daemon_log()).unwrap();
    log.contains(words)
}

/// Creates a join token with this idempotency key, and returns the response.
async fn written(cluster: &Cluster, key: &str) -> Value {
    let (path, body) = ("/cluster/join-tokens", json!({}));
    let written = cluster.api.post(path, &body, key, PATIENCE).await;
    written.unwrap()
}

async fn voters(cluster: &Cluster) -> usize {
    let seen = cluster.api.get("/cluster", PATIENCE).await.unwrap();
    seen["voters"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_from_last_nights_backup_takes_nothing_back_and_joins_anew() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let leader = cluster.leader().await.unwrap();
    let others = cluster.names().into_iter().filter(|name| *name != leader);
    let [second, restored] = <[String; 2]>::try_from(others.collect::<Vec<_>>()).unwrap();
    let life = || {
        observer
            .record()
            .running(&restored)
            .map(|process| process.life)
    };
    let before = life();
    let data = cluster.host(&restored).unwrap().directory.join("updater");
    let backup = data.with_file_name("backup");

    cluster.host_mut(&restored).unwrap().stop().await.unwrap();
    copy(&data, &backup);
    cluster.start_daemon(&restored).unwrap();
    cluster.host_mut(&second).unwrap().stop().await.unwrap();
    let acknowledged = written(&cluster, "kept").await;
    cluster.host_mut(&restored).unwrap().stop().await.unwrap();
    copy(&backup, &data);
    cluster.start_daemon(&restored).unwrap();
    let host = cluster.host(&restored).unwrap();
    wait_until(
        PATIENCE,
        "the daemon logs the command to rejoin",
        async || said(host, "aegis-updates cluster join --join-token-file"),
    )
    .await;
    cluster.start_daemon(&second).unwrap();
    assert_eq!(written(&cluster, "kept").await["id"], acknowledged["id"]);
    assert_eq!(cluster.daemon_ended(), None);

    stage::remove(&cluster, &restored).await;
    cluster.host_mut(&restored).unwrap().stop().await.unwrap();
    let host = cluster.host(&restored).unwrap();
    let file = host.directory.join("join-token");
    let token = written(&cluster, "join-anew").await;
    std::fs::write(&file, token["secret"].as_str().unwrap()).unwrap();
    let config = host.config_path();
    let arguments = [
        "cluster",
        "join",
        "--config",
        config.to_str().unwrap(),
        "--join-token-file",
        file.to_str().unwrap(),
    ];
    let joined = host.run(cluster.tools.command(), &arguments).await.unwrap();
    assert!(joined.status.success(), "{joined:?}");
    cluster.start_daemon(&restored).unwrap();
    wait_until(PATIENCE, "it votes again", async || {
        voters(&cluster).await == 3
    })
    .await;
    assert_eq!(life(), before, "its database runs on");
}
