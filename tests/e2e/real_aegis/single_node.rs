//! Tests on one real Aegis node which data a plan carries, compares, names or needs consent for.
//! The cases share the node, and each starts from the state that the previous one left.

mod copies;

use std::collections::BTreeSet;
use std::fs;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::node::Node;
use super::traffic::{AcknowledgedIds, Client, Model};
use super::{CONVERTED, EXPORT_FILE, NEW, OLD, assert_nothing_missing, prebuilt_server, seed};
use crate::data_loss::{FAILED, assert_output};
use crate::rounds::data::processes;
use crate::rounds::data::releases::with_hook;

const CARRIED_ALL: &str = " 20 secrets kept";
const NEEDS_CONSENT: &str = "add --accept-loss vault";
const DRAIN: &str = "node drain n1 --reason kernel --allow-downtime --drain-grace 100ms";
/// The value that the bad release blanks.
const PRECIOUS: &str = "precious";
const UNCLAIMED_FILE: &str = "future-model.bin";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn plans_keep_what_can_be_exported_and_report_the_rest() {
    let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
    let mut node = Node::start(&old).await;
    // Keys and the graph get records of another shape, which `Client::read` would reject.
    let models = [
        Model::Sql,
        Model::Documents,
        Model::TimeSeries,
        Model::Vault,
    ];
    let written = seed(std::slice::from_ref(&node.client), &models).await;
    add_awkward_data(&node.client).await;
    let expected = Expected {
        written,
        shield: configure_shield(&node.client).await,
    };
    fs::write(node.path("data").join(UNCLAIMED_FILE), "records").unwrap();

    let binary = fs::read(&new.path).unwrap();
    release_that_blanks_values_is_refused(&node, &binary).await;
    good_release_needs_no_flag(&node, &binary, &expected).await;
    transit_key_needs_consent(&node, &expected).await;
    drain_keeps_secrets_across_a_restart(&node, &expected).await;
    crash_is_reported_as_a_loss(&node).await;
    secrets_that_are_not_exported_need_consent(&mut node).await;
}

async fn release_that_blanks_values_is_refused(node: &Node, binary: &[u8]) {
    let files = "kv_store.json consent.json databases/shop.json";
    let hook = format!("PATH=/usr/bin:/bin; cd \"$DATA\" && sed -i s/{PRECIOUS}//g {files}");
    let refused = node.roll("blanks", &with_hook(binary, &hook), "").await;
    let phrases = [
        "the release is bad",
        "keys: values differ",
        "consent: values differ",
        "sql: values differ",
    ];
    assert_output(&refused, FAILED, &phrases);
    for file in files.split(' ') {
        let live = fs::read_to_string(node.path("data").join(file)).unwrap();
        assert!(live.contains(PRECIOUS), "the rehearsal changed {file}");
    }
}

async fn good_release_needs_no_flag(node: &Node, binary: &[u8], expected: &Expected) {
    let unclaimed = format!("because no model claims them: {UNCLAIMED_FILE}");
    let notes = [
        CARRIED_ALL,
        "a restart forgets: old versions of secrets, streams",
        &unclaimed,
    ];
    let rolled = node.roll("good", binary, "").await;
    assert_output(&rolled, 0, &notes);
    let progress = String::from_utf8_lossy(&rolled.stderr);
    let (preview, _) = progress.split_once("takes about").unwrap();
    assert!(preview.contains("a restart forgets: streams"), "{preview}");
    assert_eq!(
        progress.matches("a restart forgets").count(),
        1,
        "{progress}"
    );
    expected.assert_kept(node, "after the roll").await;
    assert_output(
        &node.run_plan("rollback").await,
        0,
        &[CARRIED_ALL, CONVERTED],
    );
    expected.assert_kept(node, "after the rollback").await;
}

async fn transit_key_needs_consent(node: &Node, expected: &Expected) {
    let key = json!({ "name": "orders" });
    node.client.post("vault/transit/keys", key).await.unwrap();
    let command = "--nodes n1 --accept-loss vault";
    assert_output(&node.restart("").await, FAILED, &[NEEDS_CONSENT, command]);
    let advice = "node drain n1 --reason maintenance --allow-downtime --accept-loss vault";
    assert_output(
        &node.run_plan("cluster can-stop n1").await,
        FAILED,
        &[advice],
    );
    assert_output(
        &node.run_plan(DRAIN).await,
        FAILED,
        &["--accept-loss vault"],
    );
    let accepted = node.restart("--accept-loss vault").await;
    assert_output(&accepted, 0, &["accepted loss of vault", CARRIED_ALL]);
    expected.assert_kept(node, "after the restart").await;
}

async fn drain_keeps_secrets_across_a_restart(node: &Node, expected: &Expected) {
    let notes = [
        "exported 20 secrets and the shield's settings",
        "You can reboot the host now",
    ];
    assert_output(&node.run_plan(DRAIN).await, 0, &notes);
    assert_output(&node.run_plan("cluster can-stop n1").await, 0, &[]);
    let doctor = format!("doctor --config {}", node.path("config.toml").display());
    let checks = node.run_json(&doctor).await["checks"].to_string();
    assert!(
        checks.contains("login") && !checks.contains("carried.json"),
        "{checks}"
    );

    // The daemon stores its state after each export.
    let read_state = || fs::read(node.path(EXPORT_FILE).with_file_name("state.json")).unwrap();
    let state = read_state();
    node.client.write(Model::Vault, 777).await.unwrap();
    wait_until(WAIT_TIMEOUT, "the new secret is exported", async || {
        read_state() != state
    })
    .await;
    let pid = processes::database(&node.path("data")).unwrap();
    assert!(processes::signal(pid, Signal::TERM));
    wait_until(WAIT_TIMEOUT, "the database has restarted", async || {
        processes::database(&node.path("data")).is_some_and(|it| it != pid)
            && node.client.get("vault/status").await.is_ok()
    })
    .await;
    assert_output(&node.run("node undrain n1").await, 0, &[]);
    let is_deleted = async || !node.path(EXPORT_FILE).exists();
    wait_until(WAIT_TIMEOUT, "the export is deleted", is_deleted).await;
    expected.assert_kept(node, "after the drain").await;
    assert!(node.client.read(Model::Vault).await.contains(&777));
}

async fn crash_is_reported_as_a_loss(node: &Node) {
    let is_deleted = async || !node.path(EXPORT_FILE).exists();
    wait_until(WAIT_TIMEOUT, "the export is deleted", is_deleted).await;
    assert_eq!(node.reported_loss().await, None);
    let pid = processes::database(&node.path("data")).unwrap();
    assert!(processes::signal(pid, Signal::KILL));
    let loss = wait_for(WAIT_TIMEOUT, "status reports a loss", async || {
        node.reported_loss().await
    })
    .await;
    assert!(loss.contains("vault"), "{loss}");
    assert_eq!(node.client.read(Model::Vault).await, BTreeSet::new());
    assert_output(&node.run("node acknowledge-loss n1").await, 0, &["vault"]);
    assert_eq!(node.reported_loss().await, None);
}

async fn secrets_that_are_not_exported_need_consent(node: &mut Node) {
    node.client.write(Model::Vault, 1).await.unwrap();
    node.start_daemon("carry_secrets = false").await;
    assert_output(&node.restart("").await, FAILED, &[NEEDS_CONSENT]);
    assert!(!node.path(EXPORT_FILE).exists());

    node.start_daemon("").await;
    node.client.post("vault/seal", json!({})).await.unwrap();
    // Aegis stops saving its consent records at the first one with a custom purpose.
    let consent = json!({ "subject_id": "s9", "purpose": "custom:7", "granted": true, "source": "api", "version": "1" });
    node.client
        .post("compliance/consent", consent)
        .await
        .unwrap();
    let phrases = [
        "the vault is sealed",
        "failed to save",
        "add --accept-loss consent,vault",
    ];
    assert_output(&node.restart("").await, FAILED, &phrases);
    assert_output(&node.run_plan(DRAIN).await, FAILED, &phrases);
    let consent = "--accept-loss consent,vault";
    let warnings = ["A reboot can still lose data", "the vault is sealed"];
    assert_output(
        &node.run_plan(&format!("{DRAIN} {consent}")).await,
        0,
        &warnings,
    );
}

/// Adds records that only a comparison of values protects, and records that may differ harmlessly
/// between two starts.
async fn add_awkward_data(client: &Client) {
    let post = async |path: &str, body: Value| {
        client.post(path, body).await.expect(path);
    };
    // Aegis can change the last digit of such a float each time that it parses it.
    let mut floats =
        Vec::from_iter((1..500_i32).map(|n| f64::from(n).sin() * 10_f64.powi(n % 60 - 30)));
    floats.extend([0.1 + 0.2, 1.0 - f64::EPSILON, -0.0, 1e300, 1e-300]);
    let fields = json!({ "floats": floats, "text": PRECIOUS });
    post("kv/keys", json!({ "key": "floats", "value": fields })).await;
    post(
        "graph/nodes",
        json!({ "label": "floats", "properties": fields }),
    )
    .await;
    post("documents/collections", json!({ "name": "floats" })).await;
    post(
        "documents/collections/floats/documents",
        json!({ "id": "1", "document": fields }),
    )
    .await;
    post(
        "timeseries/metrics",
        json!({ "name": "floats", "metric_type": "gauge" }),
    )
    .await;
    for (ttl, value) in (1..=30).zip(&floats) {
        post(
            "timeseries/write",
            json!({ "metric": "floats", "tags": {}, "value": value }),
        )
        .await;
        post(
            "kv/keys",
            json!({ "key": format!("ttl-{ttl}"), "value": value, "ttl": ttl }),
        )
        .await;
    }
    let rows = (2..100_i32).map(|n| format!("({:?}, '{PRECIOUS}')", f64::from(n).ln()));
    let insert = format!(
        "INSERT INTO sales VALUES {}",
        Vec::from_iter(rows).join(", ")
    );
    for sql in ["CREATE TABLE sales (price DOUBLE, note TEXT)", &insert] {
        post("query", json!({ "sql": sql, "database": "shop" })).await;
    }
    let permissions = ["data_select", "table_list", "database_list"];
    post(
        "admin/roles",
        json!({ "name": "reporter", "description": "Reads", "permissions": permissions }),
    )
    .await;
    for subject in ["ada", "bob", "eve"] {
        for purpose in ["marketing", "analytics"] {
            let consent = json!({
                "subject_id": subject, "purpose": purpose, "granted": true, "version": PRECIOUS,
            });
            post("compliance/consent", consent).await;
        }
    }
    post("streaming/channels", json!({ "id": "events" })).await;
}

/// Changes the shield's lists and policy, and returns them.
async fn configure_shield(client: &Client) -> [Value; 4] {
    let defaults = read_shield(client).await;
    let block = json!({ "ip": "192.0.2.66", "reason": "abuse", "duration_secs": 7200 });
    client.post("shield/blocked", block).await.unwrap();
    client
        .post("shield/allowlist", json!({ "ip": "192.0.2.77" }))
        .await
        .unwrap();
    let policy = json!({ "preset": "permissive", "anomaly_detection_enabled": false });
    client
        .send(Method::PUT, "shield/policy", Some(policy))
        .await
        .unwrap();
    let settings = read_shield(client).await;
    for (setting, default) in settings.iter().zip(&defaults) {
        assert_ne!(setting, default);
    }
    settings
}

/// Returns the blocked address and its reason, the allow list and the policy.
async fn read_shield(client: &Client) -> [Value; 4] {
    let list = client.get("shield/blocked").await.unwrap();
    [
        list["blocked"][0]["ip"].clone(),
        list["blocked"][0]["reason"].clone(),
        client.get("shield/allowlist").await.unwrap(),
        client.get("shield/policy").await.unwrap(),
    ]
}

/// What the node must hold after each plan.
struct Expected {
    written: AcknowledgedIds,
    shield: [Value; 4],
}

impl Expected {
    async fn assert_kept(&self, node: &Node, phase: &str) {
        assert_nothing_missing(std::slice::from_ref(&node.client), &self.written, phase).await;
        assert_eq!(read_shield(&node.client).await, self.shield, "{phase}");
    }
}
