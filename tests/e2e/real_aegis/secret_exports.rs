//! Tests what a crash of the real Aegis does while its secrets are exported.

use std::fs;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::programs::words;
use aegis_updates_testbed::support::wait::wait_until;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Map, Value, json};

use super::node::Node;
use super::{EXPORT_FILE, NEW, leaks, prebuilt_server};
use crate::data_loss::assert_output;
use crate::rounds::data::processes;

const KEY: &str = ".aegis-server.aegis-updates-key";
const SAVED_KEY: &str = "saved-key";

async fn set_secret(node: &Node, name: &str, value: &str) {
    let path = format!("vault/secrets/{name}");
    let body = Some(json!({ "value": value }));
    node.client.send(Method::PUT, &path, body).await.unwrap();
}

async fn served_secrets(node: &Node) -> Option<Value> {
    let list = node.client.get("vault/secrets").await.ok()?;
    let mut secrets = Map::new();
    for name in list["keys"].as_array()? {
        let name = name.as_str()?;
        let path = format!("vault/secrets/{name}");
        let secret = node.client.get(&path).await.ok()?;
        secrets.insert(name.to_owned(), secret["value"].clone());
    }
    Some(Value::Object(secrets))
}

async fn wait_for_status(node: &Node, phrase: &str) {
    wait_until(WAIT_TIMEOUT, phrase, async || {
        words(&node.run("status").await).contains(phrase)
    })
    .await;
}

/// Kills the database, and waits until its successor responds.
async fn crash(node: &Node) {
    let pid = processes::database(&node.path("data")).unwrap();
    assert!(processes::signal(pid, Signal::KILL));
    wait_until(WAIT_TIMEOUT, "the database has restarted", async || {
        processes::database(&node.path("data")).is_some_and(|it| it != pid)
            && node.client.get("vault/status").await.is_ok()
    })
    .await;
}

async fn wait_for_secrets(node: &Node, expected: &Value) {
    wait_until(WAIT_TIMEOUT, "the secrets are imported", async || {
        served_secrets(node).await.as_ref() == Some(expected)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn export_without_its_key_is_reported_and_kept() {
    let node = lose_key_and_crash().await;
    crash(&node).await;
    fs::rename(node.path(SAVED_KEY), node.path(KEY)).unwrap();
    wait_for_secrets(&node, &json!({ "card": "hush-4711" })).await;
    assert_eq!(node.reported_loss().await, None);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn loss_of_a_secret_written_without_the_key_is_reported() {
    let node = lose_key_and_crash().await;
    set_secret(&node, "fresh", "new").await;
    crash(&node).await;
    wait_until(WAIT_TIMEOUT, "the loss is reported", async || {
        node.reported_loss().await.is_some()
    })
    .await;
}

/// As after a reboot, a client writes to the next process before the daemon has seen the exit.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn restart_after_a_complete_export_is_at_most_a_possible_loss() {
    let mut node = Node::start(&prebuilt_server(NEW)).await;
    set_secret(&node, "card", "hush-4711").await;
    let drain = "node drain n1 --reason kernel --allow-downtime --drain-grace 100ms";
    assert_output(&node.run_plan(drain).await, 0, &["exported"]);
    node.kill_daemon().await;
    crash(&node).await;
    set_secret(&node, "fresh", "new").await;
    node.start_daemon("").await;
    wait_for_secrets(&node, &json!({ "card": "hush-4711", "fresh": "new" })).await;
    wait_for_status(&node, "n1 may have lost data").await;
    // The host may have listed `card` as lost until its import.
    wait_until(WAIT_TIMEOUT, "the advice omits doctor", async || {
        node.reported_loss()
            .await
            .is_some_and(|it| !it.contains("doctor"))
    })
    .await;
}

/// Returns a drained node whose export cannot be imported.
async fn lose_key_and_crash() -> Node {
    let node = Node::start(&prebuilt_server(NEW)).await;
    set_secret(&node, "card", "hush-4711").await;
    let drain = "node drain n1 --reason kernel --allow-downtime --drain-grace 100ms";
    assert_output(&node.run_plan(drain).await, 0, &["exported"]);
    let export = fs::read_to_string(node.path(EXPORT_FILE)).unwrap();
    assert!(!export.contains("hush-4711"), "{export}");

    fs::rename(node.path(KEY), node.path(SAVED_KEY)).unwrap();
    wait_for_status(&node, "cannot be decrypted").await;
    crash(&node).await;
    wait_until(WAIT_TIMEOUT, "the import fails", async || {
        let log = fs::read_to_string(node.path("daemon.log")).unwrap();
        log.contains("cannot be decrypted")
    })
    .await;
    assert_eq!(fs::read_to_string(node.path(EXPORT_FILE)).unwrap(), export);
    node
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn crash_in_a_soak_revives_no_secret() {
    let node = Node::start(&prebuilt_server(NEW)).await;
    for name in ["kept", "revoked", "rotated"] {
        set_secret(&node, name, "old").await;
    }
    let restart =
        "restart --allow-downtime --soak 10m --drain-grace 100ms --ready-settle 0s --detach";
    assert_output(&node.run_plan(restart).await, 0, &[]);
    wait_for_status(&node, "soaking").await;

    let client = &node.client;
    let deletion = client.send(Method::DELETE, "vault/secrets/revoked", None);
    deletion.await.unwrap();
    set_secret(&node, "added", "new").await;
    set_secret(&node, "rotated", "new").await;
    // The import writes these in this order, so the wait below cannot end before a revival.
    let expected = json!({ "added": "new", "kept": "old", "rotated": "new" });
    wait_until(WAIT_TIMEOUT, "the export is renewed", async || {
        let printed = leaks::decrypt(&node.path(EXPORT_FILE)).await;
        serde_json::from_slice::<Value>(&printed).unwrap() == expected
    })
    .await;
    crash(&node).await;
    wait_for_secrets(&node, &expected).await;
}
