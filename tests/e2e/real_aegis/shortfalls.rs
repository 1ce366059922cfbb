//! Tests a good release on one real Aegis node whose counts disagree with its files: records that
//! Aegis does not read back (R11), counts that fall across the restart (R12), and a file that no
//! version reads.

use std::fs;
use std::process::Output;
use std::time::UNIX_EPOCH;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::json;

use super::node::Node;
use super::traffic::Model;
use super::{CONVERTED, NEW, OLD, prebuilt_server, seed};
use crate::data_loss::{FAILED, NEEDS_OPERATOR, assert_output};
use crate::rounds::data::processes;
use crate::rounds::data::releases::with_hook;

const DAY_SECONDS: u64 = 24 * 60 * 60;
/// A value that only the renamed table holds.
const CUSTOMER: &str = "Lovelace";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn unsaved_records_need_consent_before_the_drain() {
    let node = start_node(&[Model::Sql, Model::Graph]).await;
    add_renamed_table(&node).await;
    // Concurrent writes can leave an older save in the file.
    let graph_file = node.path("data/graph_store.json");
    let older_save = fs::read(&graph_file).unwrap();
    node.client.write(Model::Graph, 20).await.unwrap();
    fs::write(&graph_file, older_save).unwrap();
    let pid = processes::database(&node.path("data")).unwrap();

    let refused = roll(&node, "").await;
    let phrases = [
        "graph: 1 of 21",
        "sql: 2 of",
        "customers",
        "does not read back from its files",
        "add --accept-loss graph,sql",
    ];
    assert_output(&refused, FAILED, &phrases);
    assert!(!format!("{refused:?}").contains("--skip-rehearsal"));
    assert!(!was_drained(&node).await);
    assert_eq!(processes::database(&node.path("data")), Some(pid));
    assert_serves_without_quarantine(&node, OLD).await;

    let accepted = roll(&node, "--accept-loss graph,sql").await;
    assert_output(
        &accepted,
        0,
        &["accepted loss of graph", "accepted loss of sql"],
    );
    assert!(was_drained(&node).await);
    assert_no_alarm(&node, NEW).await;
    // The restart loses what the refusal named, and nothing else.
    assert!(node.client.sql("SELECT * FROM customers").await.is_err());
    for model in [Model::Sql, Model::Graph] {
        assert_eq!(node.client.read(model).await, (0..20).collect());
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn renames_that_lower_no_count_are_refused_until_undone() {
    const SWAP: &str = "ALTER TABLE blue RENAME TO spare; ALTER TABLE green RENAME TO blue; \
                        ALTER TABLE spare RENAME TO green";
    let node = start_node(&[Model::Sql]).await;
    let run = async |statements: &str| {
        for sql in statements.split("; ") {
            node.client.sql(sql).await.expect(sql);
        }
    };
    run("CREATE TABLE blue (id INT); INSERT INTO blue VALUES (1), (2)").await;
    run("CREATE TABLE green (id INT); INSERT INTO green VALUES (1), (3)").await;
    run("CREATE TABLE draft (id INT); ALTER TABLE draft RENAME TO vacant").await;
    run(SWAP).await;
    let phrases = ["sql: 4 of", "blue", "green", "vacant", "missing-data.md"];
    assert_output(&roll(&node, "").await, FAILED, &phrases);
    assert!(!was_drained(&node).await);

    run(SWAP).await;
    run("ALTER TABLE vacant RENAME TO draft").await;
    assert_output(&roll(&node, "").await, 0, &[]);
    assert_no_alarm(&node, NEW).await;
    run("SELECT * FROM draft").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn points_that_age_out_are_no_loss() {
    let node = start_node(&[]).await;
    // Each second, the only point of one metric leaves the 24 hours that Aegis returns.
    #[expect(clippy::disallowed_methods, reason = "Aegis reads the system clock")]
    let now = std::time::SystemTime::now();
    let first = now.duration_since(UNIX_EPOCH).unwrap().as_secs() - DAY_SECONDS;
    for timestamp in first..first + 120 {
        let name = format!("meter_{timestamp}");
        let point = json!({ "metric": name, "value": 1.5, "timestamp": timestamp });
        let metric = json!({ "name": name });
        node.client
            .post("timeseries/metrics", metric)
            .await
            .unwrap();
        node.client.post("timeseries/write", point).await.unwrap();
    }
    // A point is sure to expire between the two counts only if the restart takes a second.
    let binary = fs::read(prebuilt_server(NEW).path).unwrap();
    let rolled = node.roll("slow", &with_hook(&binary, "sleep 1"), "").await;
    assert_output(&rolled, 0, &["which expired"]);
    assert_no_alarm(&node, NEW).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn unrehearsed_roll_reports_a_final_loss_and_serves() {
    let node = start_node(&[Model::Sql]).await;
    add_renamed_table(&node).await;
    let rolled = roll(&node, "--skip-rehearsal").await;
    assert_renamed_table_is_reported(&node, &rolled, NEW).await;
}

/// Unlike a roll, a restart keeps its copy only because of the loss.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn unrehearsed_restart_keeps_the_copy_after_a_final_loss() {
    let node = start_node(&[Model::Sql]).await;
    add_renamed_table(&node).await;
    let restarted = node.restart("--skip-rehearsal").await;
    assert_renamed_table_is_reported(&node, &restarted, OLD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn conversion_leaves_stray_files_in_place() {
    let node = start_node(&[Model::Documents]).await;
    let strays = [
        ("data/documents/empty.json", ""),
        ("data/documents/truncated.json", r#"[{"_id":"1","te"#),
        ("data/documents/notes.txt", "not a collection"),
    ];
    for (file, content) in strays {
        fs::write(node.path(file), content).unwrap();
    }
    assert_output(&roll(&node, "").await, 0, &[]);
    for id in 20..40 {
        node.client.write(Model::Documents, id).await.unwrap();
    }

    assert_output(&node.run_plan("rollback").await, 0, &[CONVERTED]);
    assert_eq!(node.client.read(Model::Documents).await, (0..40).collect());
    for (file, content) in strays {
        assert_eq!(fs::read_to_string(node.path(file)).expect(file), content);
    }
    assert_eq!(node.reported_loss().await, None);
}

/// Starts the old version with 20 records in each of these models.
async fn start_node(models: &[Model]) -> Node {
    let node = Node::start(&prebuilt_server(OLD)).await;
    seed(std::slice::from_ref(&node.client), models).await;
    node
}

async fn roll(node: &Node, flags: &str) -> Output {
    let binary = fs::read(prebuilt_server(NEW).path).unwrap();
    node.roll("good", &binary, flags).await
}

/// Aegis saves a renamed table under its old name, so no binary finds it after a restart.
async fn add_renamed_table(node: &Node) {
    for sql in [
        "CREATE TABLE clients (name TEXT)",
        &format!("INSERT INTO clients VALUES ('{CUSTOMER}'), ('Hopper')"),
        "ALTER TABLE clients RENAME TO customers",
        "SELECT * FROM customers",
    ] {
        node.client.sql(sql).await.expect(sql);
    }
}

async fn was_drained(node: &Node) -> bool {
    let journal = node.run_json("journal list --all --limit 1000").await;
    journal.to_string().to_lowercase().contains("draining")
}

async fn assert_renamed_table_is_reported(node: &Node, plan: &Output, version: &str) {
    let lost = "a restart lost 2 records of sql";
    assert_output(plan, NEEDS_OPERATOR, &[]);
    assert_serves_without_quarantine(node, version).await;
    wait_until(WAIT_TIMEOUT, "the plan names the table", async || {
        let shown = node.run_json("plan show p-1").await;
        shown.to_string().contains("of sql were in customers")
    })
    .await;
    assert_eq!(node.client.read(Model::Sql).await, (0..20).collect());
    let loss = node.reported_loss().await.expect("status reports no loss");
    assert!(loss.contains(lost), "{loss}");
    let copies = node.run_json("node copies n1").await;
    let id = copies["copies"][0]["id"].as_str().expect("no copy is kept");
    let tables = store_paths(&node.path("data")).unwrap()[0]
        .join(id)
        .join("databases/default.json");
    assert!(fs::read_to_string(tables).unwrap().contains(CUSTOMER));
}

async fn assert_serves_without_quarantine(node: &Node, version: &str) {
    wait_until(WAIT_TIMEOUT, "the node is in rotation", async || {
        let shown = node.run_json("node show n1").await;
        shown["node"]["ready"] == true && shown["node"]["version"] == version
    })
    .await;
    node.client.sql("SELECT * FROM items").await.unwrap();
    let quarantine = node.run_json("release quarantine").await;
    assert_eq!(quarantine["releases"], json!([]));
}

async fn assert_no_alarm(node: &Node, version: &str) {
    assert_serves_without_quarantine(node, version).await;
    assert_eq!(node.reported_loss().await, None);
    assert_output(&node.run("status --check").await, 0, &[]);
}
