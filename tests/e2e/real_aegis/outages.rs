//! Tests what a real Aegis node reports after an outage that no write listener covered.

use std::fs;
use std::time::Duration;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::AegisCluster;
use super::drains::{await_database, drain, losses, run, stop_database};
use super::traffic::Model;
use crate::data_loss::{NEEDS_OPERATOR, assert_output};
use crate::rounds::data::processes::{database, helpers, signal};

/// A peer has given up a write to a closed port after this time.
const RETRIES: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn reboot_in_a_drain_is_a_loss_only_if_the_peers_sql_changed() {
    let mut aegis = AegisCluster::new(&[]).await;
    aegis.nodes[0].write(Model::Sql, 1).await.unwrap();

    drain(&aegis).await;
    reboot(&mut aegis, &["SELECT id FROM items"]).await;
    assert_output(&run(&aegis, "node undrain n2").await, 0, &[]);
    await_ok(&aegis).await;

    drain(&aegis).await;
    reboot(&mut aegis, &["UPDATE items SET text = 'new' WHERE id = 1"]).await;
    let phrase = "some replicated writes may not have been applied";
    let undrained = run(&aegis, "node undrain n2").await;
    assert_output(&undrained, NEEDS_OPERATOR, &[phrase]);
    acknowledge(&aegis, phrase).await;

    drain(&aegis).await;
    reboot(&mut aegis, &["INSERT INTO items VALUES (2, 'a'), (3, 'b')"]).await;
    let undrained = run(&aegis, "node undrain n2").await;
    assert_output(&undrained, NEEDS_OPERATOR, &["2 replicated writes"]);
    acknowledge(&aegis, "table items has 2 fewer rows than on the peers").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn restart_outside_a_plan_is_a_loss_only_if_a_level_table_has_a_gap() {
    let aegis = AegisCluster::new(&[]).await;
    let created = aegis.nodes[0].sql("CREATE TABLE own (id INT)").await;
    created.unwrap();
    tokio::time::sleep(RETRIES).await;
    await_comparison(&aegis).await;

    // Aegis does not replicate these, and the last comparison has not seen them.
    for (node, rows) in aegis.nodes.iter().zip([2, 1, 3]) {
        for id in 0..rows {
            let insert = json!({ "sql": "INSERT INTO own VALUES ($1)", "params": [id] });
            node.post("query", insert).await.unwrap();
        }
    }
    restart_database(&aegis, &[]).await;
    await_comparison(&aegis).await;
    let records = stored_records(&aegis);
    assert_eq!(records["level_tables"]["differing"], json!(["own"]));
    assert!(records["table_gaps"].is_null(), "{records}");
    await_ok(&aegis).await;

    let inserts = [
        "INSERT INTO items VALUES (1, 'a'), (2, 'b')",
        "INSERT INTO own VALUES (9)",
    ];
    restart_database(&aegis, &inserts).await;
    acknowledge_loss(&aegis, "table items has 2 fewer rows than on the peers").await;
    // The supervisor cannot tell a bare `kill` from a crash, and this was the second one.
    wait_until(WAIT_TIMEOUT, "only the crashes remain", async || {
        losses(&aegis).await.is_empty()
    })
    .await;
    assert_output(
        &run(&aegis, "status --check").await,
        3,
        &["n2 has crashed twice"],
    );
    assert_eq!(stored_records(&aegis)["table_gaps"], json!({ "items": -2 }));
}

fn stored_records(aegis: &AegisCluster) -> Value {
    let state = fs::read(aegis.cluster.path("n2", "updater/data-checks/state.json"));
    let state: Value = serde_json::from_slice(&state.unwrap_or_default()).unwrap_or_default();
    state["records"].clone()
}

/// Waits until n2 has compared the tables of its running database with the peers'.
async fn await_comparison(aegis: &AegisCluster) {
    let pid = database(&aegis.cluster.hosts[1].database_dir()).unwrap();
    wait_until(WAIT_TIMEOUT, "the tables are compared", async || {
        stored_records(aegis)["level_tables"]["run"]["id"][0] == pid
    })
    .await;
}

/// Stops the daemon, the listener and the database of n2, and runs `statements` on n1 meanwhile.
async fn reboot(aegis: &mut AegisCluster, statements: &[&str]) {
    aegis.cluster.kill_daemon("n2").await;
    for listener in helpers(&aegis.cluster.hosts[1].directory, true) {
        signal(listener, Signal::KILL);
    }
    restart_database(aegis, statements).await;
    aegis.cluster.start_and_wait("n2").await;
}

/// Keeps the database of n2 down until n1 has run `statements`, and has given up replicating them.
async fn restart_database(aegis: &AegisCluster, statements: &[&str]) {
    let pid = database(&aegis.cluster.hosts[1].database_dir()).unwrap();
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let parent = status.lines().find_map(|it| it.strip_prefix("PPid:"));
    let supervisor: i32 = parent.unwrap().trim().parse().unwrap();
    assert!(signal(supervisor, Signal::STOP));
    stop_database(aegis).await;
    for statement in statements {
        aegis.nodes[0].sql(statement).await.unwrap();
    }
    tokio::time::sleep(RETRIES).await;
    assert!(signal(supervisor, Signal::CONT));
    await_database(aegis).await;
}

/// Waits for an alarm with this phrase, and checks that its acknowledgement lasts.
async fn acknowledge(aegis: &AegisCluster, phrase: &str) {
    acknowledge_loss(aegis, phrase).await;
    await_ok(aegis).await;
}

async fn acknowledge_loss(aegis: &AegisCluster, phrase: &str) {
    wait_for(WAIT_TIMEOUT, phrase, async || {
        let loss = losses(aegis).await.pop();
        loss.filter(|it| it.to_string().contains(phrase))
    })
    .await;
    assert_output(&run(aegis, "node acknowledge-loss n2").await, 0, &[]);
}

async fn await_ok(aegis: &AegisCluster) {
    let record = aegis.cluster.path("n2", "updater/data-checks/standby.json");
    wait_until(WAIT_TIMEOUT, "the watch ends", async || !record.exists()).await;
    wait_until(WAIT_TIMEOUT, "the status is OK", async || {
        run(aegis, "status --check").await.status.success()
    })
    .await;
}
