//! Tests which binaries a rehearsal runs on one real Aegis node, and how its findings are printed.

use std::fs::{self, File};
use std::path::Path;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::programs::words;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};

use super::node::{Node, PLAN_FLAGS};
use super::traffic::Model;
use super::{CONVERTED, NEW, OLD, WILL_CONVERT, prebuilt_server, seed};
use crate::data_loss::{FAILED, assert_output};

async fn start_node() -> Node {
    let node = Node::start(&prebuilt_server(OLD)).await;
    seed(std::slice::from_ref(&node.client), &[Model::Documents]).await;
    await_ok(&node).await;
    node
}

async fn await_ok(node: &Node) {
    let is_ok = async || node.run_json("status").await["verdict"] == "ok";
    wait_until(WAIT_TIMEOUT, "the cluster is OK", is_ok).await;
}

/// Returns the `oom_score_adj` of a trial's process that has this file in its data directory.
fn oom_score_of_trial_with(file: &Path) -> Option<String> {
    let mut processes = fs::read_dir("/proc").unwrap().flatten().map(|it| it.path());
    let trial = processes.find(|process| {
        let binary = fs::read_link(process.join("exe")).unwrap_or_default();
        let command = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        let seen = process.join("root").join(file.strip_prefix("/").unwrap());
        let is_of_node = command
            .split('\0')
            .any(|it| file.ancestors().nth(2) == Some(Path::new(it)));
        binary.starts_with("/dev/shm") && is_of_node && seen.exists()
    })?;
    fs::read_to_string(trial.join("oom_score_adj")).ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn audit_log_is_in_the_rehearsal_but_not_in_the_copy() {
    let node = start_node().await;
    let marker = node.path("data/audit_logs/marker");
    fs::write(&marker, "kept").unwrap();

    let binary = fs::read(prebuilt_server(NEW).path).unwrap();
    let trial = wait_for(WAIT_TIMEOUT * 2, "a trial has the audit log", async || {
        oom_score_of_trial_with(&marker)
    });
    let (rolled, oom_score) = tokio::join!(node.roll("good", &binary, ""), trial);
    assert_output(&rolled, 0, &[]);
    assert_eq!(oom_score.trim(), "1000");

    let store = store_paths(&node.path("data")).unwrap().remove(0);
    let copies = Vec::from_iter(fs::read_dir(store).unwrap().map(|it| it.unwrap().path()));
    assert!(copies.iter().any(|it| it.join("documents").exists()));
    assert!(!copies.iter().any(|it| it.join("audit_logs").exists()));
    assert_output(&node.run_plan("rollback").await, 0, &[]);
    assert!(marker.exists());
}

/// Only a trial of the old binary shows that it cannot read the new one's documents.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn running_binary_is_rehearsed_after_its_file_was_replaced() {
    let node = start_node().await;
    let new = prebuilt_server(NEW);
    new.copy(&node.path("upgrade")).await.unwrap();
    fs::rename(node.path("upgrade"), node.path("aegis-server")).unwrap();

    let binary = fs::read(new.path).unwrap();
    let rolled = node.roll("good", &binary, "--allow-drift").await;
    assert_output(&rolled, 0, &[]);
    assert_output(&node.run("plan show p-1").await, 0, &[WILL_CONVERT]);
    assert_output(&node.run_plan("rollback").await, 0, &[CONVERTED]);
    assert_eq!(node.client.read(Model::Documents).await, (0..20).collect());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn combined_output_has_each_finding_once() {
    let node = start_node().await;
    let new = prebuilt_server(NEW);
    new.copy(&node.path("good")).await.unwrap();
    let url = format!("file://{}", node.path("good").display());
    let line = format!(
        "roll {NEW} --url {url} --sha256 {} {PLAN_FLAGS}",
        new.sha256
    );

    fs::write(node.path("data/unclaimed.bin"), "records").unwrap();
    let log = File::create(node.path("roll.log")).unwrap();
    let mut roll = node.command(&line);
    roll.stdout(log.try_clone().unwrap()).stderr(log);
    let status = roll.status().await.unwrap();

    let text = fs::read_to_string(node.path("roll.log")).unwrap();
    assert!(status.success(), "{text}");
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    assert_eq!(words.matches("unclaimed.bin").count(), 1, "{text}");
    assert!(!words.contains(WILL_CONVERT), "{text}");
}

/// Starts a node with a collection of 69 MB. Aegis 0.3.0 compresses it, and can then no longer load it.
/// It does load the other collection, of 1 MB.
async fn start_with_large_collection(release: &Release) -> Node {
    let node = Node::configure("127.0.0.1", &[], false);
    let document =
        |id| serde_json::json!({ "_id": format!("d{id}"), "text": "a".repeat(1_000_000) });
    let directory = node.path("data/documents");
    fs::create_dir_all(&directory).unwrap();
    for (name, megabytes) in [("large.json", 69), ("small.json", 1)] {
        let documents = Vec::from_iter((0..megabytes).map(document));
        let json = serde_json::to_vec(&documents).unwrap();
        fs::write(directory.join(name), json).unwrap();
    }
    let node = node.launch(release).await;
    await_ok(&node).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn release_that_cannot_load_what_it_saves_is_refused() {
    let node = start_with_large_collection(&prebuilt_server(OLD)).await;
    let binary = fs::read(prebuilt_server(NEW).path).unwrap();
    let refused = node.roll("good", &binary, "").await;
    assert_output(&refused, FAILED, &["documents/large.json"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn drain_needs_consent_if_the_next_start_would_skip_a_file() {
    let node = start_with_large_collection(&prebuilt_server(NEW)).await;
    for path in ["data/documents/large.json", "data/documents/small.json"] {
        let is_compressed = async || fs::read(node.path(path)).unwrap().starts_with(b"NCZL");
        wait_until(WAIT_TIMEOUT, "the first save has ended", is_compressed).await;
    }
    let drain = "node drain n1 --reason patch --wait --allow-downtime --drain-grace 0s";
    let refusal = ["documents/large.json", "--accept-loss documents"];
    let check = node.run("cluster can-stop n1").await;
    assert_output(&check, FAILED, &refusal);
    assert!(!words(&check).contains("small.json"), "{check:?}");
    assert_output(&node.run(drain).await, FAILED, &refusal);
    let accepted = node.run(&format!("{drain} --accept-loss documents")).await;
    assert_output(&accepted, 0, &["n1 is drained"]);
}
