//! Tests the write listener with the real Aegis server: a crash during the soak, a lapse before the
//! stop, an unprotected outage, a rejected write, and a request in flight.

use std::fs;
use std::path::Path;

use aegis_updates_fail_point::FAIL_POINT_ENV;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli, run_plan};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use aegis_updates_testbed::timings::Timings;
use hyper::StatusCode;
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::node::Node;
use super::traffic::Model;
use super::{AegisCluster, NEW, prebuilt_server};
use crate::data_loss::{NEEDS_OPERATOR, ROLLED_BACK, assert_output};
use crate::quorum_loss::wait_for_ready_status;
use crate::rounds::data::processes::{database, signal};

const FENCE: &str = "updater/data-checks/writes/fence";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn crash_during_the_soak_loses_nothing_and_unprotected_outage_is_reported() {
    let mut aegis = AegisCluster::new(&[]).await;
    let (release, url) = &aegis.new;
    let flags = ["--soak", "5m", "--drain-grace", "0s", "--detach"];
    let arguments = release.roll_arguments(url, &flags);
    assert_output(&run_cli(&aegis.cluster, "n1", &arguments).await, 0, &[]);
    let victim = wait_for(WAIT_TIMEOUT, "a node is fenced", async || {
        aegis
            .cluster
            .hosts
            .iter()
            .position(|host| host.directory.join(FENCE).exists())
    })
    .await;
    let (writer, bystander) = ((victim + 1) % 3, (victim + 2) % 3);
    let names = aegis.cluster.names();
    wait_for_ready_status(&aegis.cluster, &names[victim], StatusCode::OK, WAIT_TIMEOUT).await;

    // The bystander restarts while it has neither a daemon nor a listener.
    let host = &mut aegis.cluster.hosts[bystander];
    host.kill().await.unwrap();
    assert!(
        !host
            .directory
            .join("updater/data-checks/writes/marker")
            .exists()
    );
    crash(&host.database_dir()).await;
    wait_until(WAIT_TIMEOUT, "the bystander is back", async || {
        aegis.nodes[bystander].get("tables").await.is_ok()
    })
    .await;
    // Without a write, the bystander could prove that it has missed nothing.
    aegis.nodes[writer].write(Model::Sql, 999).await.unwrap();
    aegis.written.entry(Model::Sql).or_default().insert(999);
    aegis.cluster.start_and_wait(&names[bystander]).await;

    // Each crash is followed by a write, until the release is rolled back.
    let host = &aegis.cluster.hosts[victim];
    let mut ids = 1000..;
    wait_until(WAIT_TIMEOUT, "the rollback begins", async || {
        let is_replayed = host
            .directory
            .join("updater/data-checks/writes/open")
            .exists();
        if is_replayed {
            let written = aegis.written.entry(Model::Sql).or_default();
            let id = ids.next().unwrap();
            crash(&host.database_dir()).await;
            aegis.nodes[writer].write(Model::Sql, id).await.unwrap();
            written.insert(id);
            wait_until(WAIT_TIMEOUT, "the write arrives", async || {
                let tables = aegis.nodes[victim].get("tables").await;
                tables.is_ok_and(|it| it["tables"][0]["row_count"] == written.len())
            })
            .await;
        }
        let plan = aegis.cluster.get("/plans/p-1").await;
        !plan["plan"]["turned_for"].is_null()
    })
    .await;
    let ended = run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await;
    assert_output(&ended, ROLLED_BACK, &[super::REPLAYED]);
    aegis.assert_nothing_missing("after the rollback").await;
    let losses = final_losses(&aegis).await;
    assert!(
        matches!(&losses[..], [loss] if loss.contains(&names[bystander]) && loss.contains("replicated write")),
        "{losses:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn rejected_replay_completes_the_plan_with_a_loss() {
    // The crash keeps the database down for the write.
    let mut aegis = restart_until_crash("stop.after").await;
    let body = r#"{"sql":"INSERT INTO absent VALUES (1)"}"#;
    let request = format!(
        "POST /api/v1/query HTTP/1.1\r\nx-aegis-replicated: true\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut peer = TcpStream::connect(&aegis.nodes[1].address).await.unwrap();
    peer.write_all(request.as_bytes()).await.unwrap();
    peer.readable().await.unwrap();
    aegis.cluster.start_daemon("n2").unwrap();

    let ended = run_cli(&aegis.cluster, "n1", &["watch", "p-1", "-o", "json"]).await;
    let phrases = ["reported on n2: 1 replicated write", "plan_lost_data"];
    assert_output(&ended, NEEDS_OPERATOR, &phrases);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn lapsed_protection_is_set_up_again_before_the_stop() {
    let mut aegis = restart_until_crash("stop.before").await;
    let directory = aegis.cluster.hosts[1].directory.clone();
    expire_lease(&directory).await;

    // The second crash keeps the database down for the write.
    fs::write(directory.join("fail-point"), "stop.after").unwrap();
    aegis.cluster.start_daemon("n2").unwrap();
    wait_for_crash(&mut aegis).await;
    assert!(directory.join(FENCE).exists());
    aegis.nodes[0].write(Model::Sql, 1000).await.unwrap();
    aegis.written.insert(Model::Sql, [1000].into());
    aegis.cluster.start_daemon("n2").unwrap();

    let ended = run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await;
    assert_output(&ended, 0, &[" 1 replicated write replayed"]);
    aegis.assert_nothing_missing("after the restart").await;
    assert_eq!(final_losses(&aegis).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn direct_clients_neither_block_the_stop_nor_lose_writes() {
    restart_with_direct_clients("127.0.0.1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn direct_clients_are_shut_out_over_ipv6() {
    restart_with_direct_clients("[::1]").await;
}

async fn restart_with_direct_clients(host: &str) {
    let node = Node::start_on(host, &prebuilt_server(NEW)).await;
    let mut upload = TcpStream::connect(&node.client.address).await.unwrap();
    let unfinished = b"POST /api/v1/kv/keys HTTP/1.1\r\nhost: db\r\ncontent-type: application/json\r\ncontent-length: 100\r\n\r\n{";
    upload.write_all(unfinished).await.unwrap();
    let mut acknowledged = std::collections::BTreeSet::new();
    let write = async {
        for id in 0..u64::MAX {
            acknowledged.extend(node.client.write(Model::Keys, id).await.map(|_| id));
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        restarted = node.restart("--drain-timeout 1s") => assert_output(&restarted, 0, &[]),
        () = write => unreachable!(),
    };
    assert!(!acknowledged.is_empty());
    assert!(
        node.client
            .read(Model::Keys)
            .await
            .is_superset(&acknowledged)
    );
}

/// Ends the lease of a host whose daemon is down, and waits until its listener has ended.
async fn expire_lease(host: &Path) {
    let writes = host.join("updater/data-checks/writes");
    fs::remove_file(writes.join("lease")).unwrap();
    wait_until(WAIT_TIMEOUT, "the listener ends", async || {
        !writes.join("marker").exists()
    })
    .await;
}

/// Ends a database with SIGTERM, because a SIGKILL during a save would damage its files.
async fn crash(data_dir: &Path) {
    let pid = wait_for(WAIT_TIMEOUT, "the database runs", async || {
        database(data_dir)
    })
    .await;
    signal(pid, Signal::TERM);
    wait_until(WAIT_TIMEOUT, "the database exits", async || {
        database(data_dir) != Some(pid)
    })
    .await;
}

/// Waits until every standby has ended, and returns the losses in `status`.
async fn final_losses(aegis: &AegisCluster) -> Vec<String> {
    for host in &aegis.cluster.hosts {
        let record = host.directory.join("updater/data-checks/standby.json");
        wait_until(WAIT_TIMEOUT, "the standby ends", async || !record.exists()).await;
    }
    let status = run_cli(&aegis.cluster, "n1", &["status", "-o", "json"]).await;
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    let waits = status["waits"].as_array().unwrap().iter();
    waits
        .filter(|wait| wait["code"] == "data_lost")
        .map(Value::to_string)
        .collect()
}

/// Starts a cluster and a restart of n2, whose daemon crashes at this fail point.
async fn restart_until_crash(label: &str) -> AegisCluster {
    let mut tools = stage::tools(Timings::DEMO);
    tools.environment = vec![(FAIL_POINT_ENV.to_owned(), "fail-point".to_owned())];
    let mut aegis = AegisCluster::with_tools(tools, &[]).await;
    fs::write(aegis.cluster.path("n2", "fail-point"), label).unwrap();
    let restart = ["--yes", "restart", "--nodes", "n2", "--detach"];
    assert_output(&run_plan(&aegis.cluster, "n1", &restart).await, 0, &[]);
    wait_for_crash(&mut aegis).await;
    aegis
}

async fn wait_for_crash(aegis: &mut AegisCluster) {
    let exit = async || aegis.cluster.hosts[1].unexpected_exit();
    wait_for(WAIT_TIMEOUT, "the daemon crashes", exit).await;
}
