//! The shield's bans from 0.3.1, which the stand-in leaves to the real `aegis-shield` crate.

use std::fs;
use std::process::Stdio;

use aegis_updates_host_database::aegis::next_forwarded_for;
use aegis_updates_http_client::{self as http_client, TlsTrust};
use serde_json::json;
use tokio::process::Command;

use super::fixture::{OPEN, StandIn};
use crate::data_loss::{FAILED, assert_output};
use crate::real_aegis::traffic::Model;

fn has_scored_a_query(aegis: &StandIn) -> bool {
    let log = fs::read_to_string(aegis.node.path("database.log")).unwrap();
    log.contains("suspicious query")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn roll_and_gap_script_pass_the_shield_with_awkward_tables() {
    let good = StandIn::start("0.3.1", &[OPEN]).await;
    let bad = StandIn::start("0.3.1", &[OPEN]).await;
    for table in ["orders", "shutdown", "\"union select\""] {
        let create = format!("CREATE TABLE {table} (note TEXT)");
        good.sql("default", &create).await;
        bad.sql("default", &create).await;
        let insert = format!("INSERT INTO {table} VALUES ('shutdown')");
        good.sql("default", &insert).await;
    }
    let copied = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/runbooks/gap.py"))
        .args([&good.node.client.address, &bad.node.client.address])
        .args(["default", "shutdown", "--copy"])
        .stdin(Stdio::null())
        .output();
    assert_output(&copied.await.unwrap(), 0, &["equal"]);
    assert!(!has_scored_a_query(&good) && !has_scored_a_query(&bad));

    good.roll("0.3.2").await;
    assert!(!has_scored_a_query(&good));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn banned_daemon_reports_the_ban_and_offers_no_loss() {
    let aegis = StandIn::start("0.3.1", &[OPEN]).await;
    aegis.write(Model::Vault, 0..3).await;
    let client = http_client::builder(TlsTrust::NoCertificates)
        .build()
        .unwrap();
    let url = format!("http://{}/api/v1/query", aegis.node.client.address);
    // The daemon's counts and exports rotate through this many addresses.
    for _ in 0..=u8::MAX {
        let request = client
            .post(&url)
            .header("x-forwarded-for", next_forwarded_for());
        let query = json!({ "sql": "SELECT 1 UNION ALL SELECT 2" });
        request.json(&query).send().await.unwrap();
    }
    assert!(has_scored_a_query(&aegis));

    let refused = aegis.node.restart("").await;
    assert_output(&refused, FAILED, &["banned"]);
    assert!(
        !format!("{refused:?}").contains("--accept-loss"),
        "{refused:?}"
    );
    aegis.assert_holds(Model::Vault, 0..3).await;
}
