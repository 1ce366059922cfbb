//! Runs the runbooks' `gap.py` on real Aegis servers.

use std::process::{Output, Stdio};

use serde_json::json;
use tokio::process::Command;

use super::drains::{await_database, stop_database};
use super::traffic::Model;
use super::{AegisCluster, wait_for_replication};
use crate::data_loss::assert_output;

/// Compares the table `items` of n1 with that of n2.
async fn run_gap(aegis: &AegisCluster, flags: &[&str]) -> Output {
    Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/runbooks/gap.py"))
        .args([&aegis.nodes[0].address, &aegis.nodes[1].address])
        .args(["default", "items"])
        .args(flags)
        .stdin(Stdio::null())
        .output()
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn gap_script_fails_for_a_difference_and_deletes_no_row_unasked() {
    let aegis = AegisCluster::new(&[]).await;
    let [good, bad, _] = &aegis.nodes[..] else {
        unreachable!()
    };
    let gap = async |flags: &[&str]| run_gap(&aegis, flags).await;
    good.write(Model::Sql, 1).await.unwrap();
    wait_for_replication(&aegis.nodes, &[1].into()).await;
    assert_output(&gap(&[]).await, 0, &["equal"]);

    // Aegis does not replicate a statement with parameters.
    let insert = json!({ "sql": "INSERT INTO items VALUES ($1, $2)", "params": [2, "own"] });
    bad.post("query", insert).await.unwrap();
    assert_output(&gap(&["--copy"]).await, 1, &["items is unchanged"]);
    assert_output(&gap(&[]).await, 1, &["1 more on", "different"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn gap_script_replaces_rows_that_a_transaction_does_not_see() {
    let aegis = AegisCluster::new(&[]).await;
    let insert =
        |id: u64| json!({ "sql": "INSERT INTO items VALUES ($1, $2)", "params": [id, "row"] });
    // Each commit advances the version of later rows, and a restart resets the current version.
    for _ in 0..3 {
        let commit = json!({ "sql": "BEGIN; COMMIT" });
        aegis.nodes[1].post("query", commit).await.unwrap();
    }
    for (node, id) in [(0, 1), (0, 2), (1, 1)] {
        aegis.nodes[node].post("query", insert(id)).await.unwrap();
    }
    stop_database(&aegis).await;
    await_database(&aegis).await;
    assert_output(&run_gap(&aegis, &["--copy"]).await, 0, &["equal"]);
}
