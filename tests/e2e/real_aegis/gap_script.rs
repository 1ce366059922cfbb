//! Runs the runbooks' `gap.py` on real Aegis servers.

use std::process::Stdio;

use serde_json::json;
use tokio::process::Command;

use super::traffic::Model;
use super::{AegisCluster, wait_for_replication};
use crate::data_loss::assert_output;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn gap_script_fails_for_a_difference_and_deletes_no_row_unasked() {
    let aegis = AegisCluster::new(&[]).await;
    let [good, bad, _] = &aegis.nodes[..] else {
        unreachable!()
    };
    let gap = async |flags: &[&str]| {
        Command::new("python3")
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/runbooks/gap.py"))
            .args([&good.address, &bad.address])
            .args(["default", "items"])
            .args(flags)
            .stdin(Stdio::null())
            .output()
            .await
            .unwrap()
    };
    good.write(Model::Sql, 1).await.unwrap();
    wait_for_replication(&aegis.nodes, &[1].into()).await;
    assert_output(&gap(&[]).await, 0, &["equal"]);

    // Aegis does not replicate a statement with parameters.
    let insert = json!({ "sql": "INSERT INTO items VALUES ($1, $2)", "params": [2, "own"] });
    bad.post("query", insert).await.unwrap();
    assert_output(&gap(&["--copy"]).await, 1, &["items is unchanged"]);
    assert_output(&gap(&[]).await, 1, &["1 more on", "different"]);
}
