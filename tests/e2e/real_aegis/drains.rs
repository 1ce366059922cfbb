//! Tests what happens to the data of a real Aegis server that an operator stops during a drain.

use std::fs;
use std::process::Output;

use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::AegisCluster;
use super::traffic::Model;
use crate::data_loss::{FAILED, assert_output};
use crate::rounds::data::processes::{database, helpers, signal};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn drained_node_gets_its_replicated_writes_or_reports_them() {
    let mut aegis = AegisCluster::new(&[]).await;
    writes_during_a_stop_are_replayed(&mut aegis).await;
    outage_without_a_listener_is_reported(&mut aegis).await;
    drain_over_http_needs_consent(&aegis).await;
}

pub(super) async fn run(aegis: &AegisCluster, line: &str) -> Output {
    run_cli(&aegis.cluster, "n1", &Vec::from_iter(line.split(' '))).await
}

pub(super) async fn drain(aegis: &AegisCluster) {
    let line = "--yes node drain n2 --reason backup --wait --drain-grace 0s --ready-settle 0s";
    assert_output(&run(aegis, line).await, 0, &["n2 is drained"]);
}

pub(super) async fn losses(aegis: &AegisCluster) -> Vec<Value> {
    let status = run(aegis, "status -o json").await;
    // There is no document while the cluster elects a leader.
    let status: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
    let waits = status["waits"].as_array().into_iter().flatten();
    waits
        .filter(|it| it["code"] == "data_lost")
        .cloned()
        .collect()
}

/// Stops the database of n2, which its supervisor then starts again. Returns once it has exited.
pub(super) async fn stop_database(aegis: &AegisCluster) {
    let directory = aegis.cluster.hosts[1].database_dir();
    let pid = wait_for(WAIT_TIMEOUT, "the database runs", async || {
        database(&directory)
    })
    .await;
    assert!(signal(pid, Signal::TERM));
    let has_exited = async || database(&directory) != Some(pid);
    wait_until(WAIT_TIMEOUT, "the database exits", has_exited).await;
}

pub(super) async fn await_database(aegis: &AegisCluster) {
    let is_back = async || aegis.nodes[1].get("tables").await.is_ok();
    wait_until(WAIT_TIMEOUT, "the database is back", is_back).await;
}

async fn writes_during_a_stop_are_replayed(aegis: &mut AegisCluster) {
    drain(aegis).await;
    let checks = aegis.cluster.path("n2", "updater/data-checks");
    let pid = database(&aegis.cluster.hosts[1].database_dir()).unwrap();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let parent = status.lines().find_map(|it| it.strip_prefix("PPid:"));
    let supervisor: i32 = parent.unwrap().trim().parse().unwrap();
    // The database stays down while its supervisor is frozen.
    assert!(signal(supervisor, Signal::STOP));
    stop_database(aegis).await;
    for id in 1000..1003 {
        aegis.nodes[0].write(Model::Sql, id).await.unwrap();
        aegis.written.entry(Model::Sql).or_default().insert(id);
    }
    let queue = checks.join("writes/queue");
    let is_stored = async || fs::read_dir(&queue).is_ok_and(|it| it.count() > 0);
    wait_until(WAIT_TIMEOUT, "a write is stored", is_stored).await;
    assert!(signal(supervisor, Signal::CONT));
    await_database(aegis).await;

    assert_output(&run(aegis, "node undrain n2").await, 0, &[]);
    aegis.assert_nothing_missing("after the drain").await;
    let has_ended = async || !checks.join("standby.json").exists();
    wait_until(WAIT_TIMEOUT, "the standby ends", has_ended).await;
    wait_until(WAIT_TIMEOUT, "the status is OK", async || {
        run(aegis, "status --check").await.status.success()
    })
    .await;
}

/// Like a reboot, this ends the daemon and the listener before the database restarts.
async fn outage_without_a_listener_is_reported(aegis: &mut AegisCluster) {
    drain(aegis).await;
    aegis.cluster.kill_daemon("n2").await;
    for listener in helpers(&aegis.cluster.hosts[1].directory, true) {
        signal(listener, Signal::KILL);
    }
    stop_database(aegis).await;
    await_database(aegis).await;
    // The host cannot tell that this write came after the outage.
    aegis.nodes[0].write(Model::Sql, 2000).await.unwrap();
    aegis.cluster.start_daemon("n2").unwrap();

    let loss = wait_for(WAIT_TIMEOUT, "the loss is reported", async || {
        losses(aegis).await.pop()
    })
    .await;
    assert!(loss.to_string().contains("replicated writes"), "{loss}");
    assert_output(&run(aegis, "node acknowledge-loss n2").await, 0, &[]);
    assert_output(&run(aegis, "node undrain n2").await, 0, &[]);
}

async fn drain_over_http_needs_consent(aegis: &AegisCluster) {
    let key = json!({ "name": "orders" });
    aegis.nodes[1]
        .post("vault/transit/keys", key)
        .await
        .unwrap();
    for (accepted, code, phrase) in [
        ("keys", FAILED, "add --accept-loss keys,vault"),
        ("vault", 0, "accepted loss of vault"),
    ] {
        let body = json!({ "ttl": "1h", "accept_loss": [accepted] });
        let api = &aegis.cluster.api;
        let started = api
            .post("/nodes/n2/drain", &body, accepted, WAIT_TIMEOUT)
            .await
            .unwrap();
        let watch = format!("watch {}", started["plan"]["id"].as_str().unwrap());
        assert_output(&run(aegis, &watch).await, code, &[phrase]);
    }
}
