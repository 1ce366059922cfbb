//! Tests a member whose data directory is restored from an old backup. No acknowledged write is
//! lost, its database keeps running, and the commands that its daemon logs rejoin it to the
//! cluster.

use std::path::Path;
use std::process::Command;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::http::request_with_headers;
use aegis_updates_testbed::support::wait::wait_until;

/// The entries of the data directory to back up. The files that the running supervisor uses are
/// excluded.
const BACKED_UP_ENTRIES: [&str; 4] = ["raft", "ledger", "tls", "member.json"];

/// Copies `BACKED_UP_ENTRIES`, replacing any that exist in `to`.
pub fn copy_member_data(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for name in BACKED_UP_ENTRIES {
        let _ = std::fs::remove_dir_all(to.join(name));
        let mut command = Command::new("cp");
        command.arg("-a").arg(from.join(name)).arg(to);
        assert!(command.status().unwrap().success(), "{name}");
    }
}

fn log_contains(host: &Host, text: &str) -> bool {
    let log = std::fs::read_to_string(host.daemon_log()).unwrap();
    log.contains(text)
}

pub async fn voter_count(cluster: &Cluster) -> usize {
    let response = cluster.get("/cluster").await;
    response["voters"].as_array().unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn member_restored_from_old_backup_rejoins_without_losing_writes() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let leader = cluster.leader().await.unwrap();
    let others = cluster.names().into_iter().filter(|name| *name != leader);
    let [other_follower, restored] = <[String; 2]>::try_from(others.collect::<Vec<_>>()).unwrap();
    let database_instance = || observer.instance(&restored);
    let before = database_instance();
    let data = cluster.path(&restored, "updater");
    let backup = data.with_file_name("backup");

    // Take the backup.
    cluster.stop_daemon(&restored).await;
    copy_member_data(&data, &backup);
    cluster.start_daemon(&restored).unwrap();
    // With the second follower stopped, this write needs the acknowledgement of the member whose
    // backup is then restored.
    cluster.stop_daemon(&other_follower).await;
    let acknowledged = cluster.create_join_token("kept").await;
    // Restore the backup, which lacks that write. The daemon must notice.
    cluster.stop_daemon(&restored).await;
    copy_member_data(&backup, &data);
    cluster.start_daemon(&restored).unwrap();
    let host = cluster.host(&restored).unwrap();
    wait_until(
        WAIT_TIMEOUT,
        "the daemon logs the command to rejoin",
        async || log_contains(host, "aegis-updates cluster join --join-token-file"),
    )
    .await;
    // The backup may predate a revocation, so the member limits tokens to monitoring.
    let bearer = format!("Bearer {}", cluster.api.token);
    let (address, headers) = (
        host.ports.api.address().to_string(),
        [("authorization", bearer.as_str())],
    );
    let path = "/api/v1/updates/tokens?consistency=local";
    let response = request_with_headers("GET", &address, path, None, &headers);
    assert_eq!(response.await.unwrap().status, 503);
    let config = host.config_path();
    let doctor = ["doctor", "--config", config.to_str().unwrap()];
    let report = stage::run_cli(&cluster, &restored, &doctor).await.stdout;
    let report = String::from_utf8_lossy(&report);
    assert!(
        report.contains(&format!("quorum: {restored} was restored")),
        "{report}"
    );
    cluster.start_daemon(&other_follower).unwrap();
    // Repeating the write with its idempotency key returns the original token, so it was not lost.
    assert_eq!(
        cluster.create_join_token("kept").await["id"],
        acknowledged["id"]
    );
    assert_eq!(cluster.unexpected_daemon_exit(), None);

    // Remove the member and join it again, as the log instructs.
    stage::remove_member(&cluster, &restored).await;
    cluster.stop_daemon(&restored).await;
    let host = cluster.host(&restored).unwrap();
    let token = cluster.create_join_token("join-anew").await;
    let secret = token["secret"].as_str().unwrap();
    let joined = host.join(cluster.tools.command(), secret).await.unwrap();
    assert!(joined.status.success(), "{joined:?}");
    cluster.start_daemon(&restored).unwrap();
    wait_until(WAIT_TIMEOUT, "the member is a voter again", async || {
        voter_count(&cluster).await == 3
    })
    .await;
    assert_eq!(
        database_instance(),
        before,
        "the database must not have been restarted"
    );
}
