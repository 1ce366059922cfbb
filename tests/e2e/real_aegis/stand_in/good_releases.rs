//! Releases of the stand-in that lose nothing, and that must therefore pass without a flag.

use serde_json::json;

use super::fixture::{ADMIN, OPEN, PASSWORD, StandIn};
use crate::data_loss::assert_output;
use crate::real_aegis::traffic::ALL_MODELS;
use crate::real_aegis::{assert_nothing_missing, seed};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn every_version_and_its_rollback_keep_all_records() {
    let passphrase = ("AEGIS_VAULT_PASSPHRASE", "open sesame");
    let mut aegis = StandIn::start("0.3.0", &[ADMIN[0], ADMIN[1], passphrase]).await;
    aegis.configure_daemon_login().await;
    aegis.log_in(PASSWORD).await;
    let written = seed(std::slice::from_ref(&aegis.node.client), &ALL_MODELS).await;
    let assert_kept = async |aegis: &mut StandIn, phase| {
        aegis.log_in(PASSWORD).await;
        assert_nothing_missing(std::slice::from_ref(&aegis.node.client), &written, phase).await;
    };
    let mut previous = "0.3.0";
    for version in ["0.3.1", "0.4.0", "0.5.0", "0.6.0", "0.6.1"] {
        aegis.roll(version).await;
        // This version stores the same files as the one before it.
        if version != "0.6.0" {
            aegis.roll_back("", 0, &[], previous).await;
            assert_kept(&mut aegis, previous).await;
            aegis.roll(version).await;
        }
        assert_kept(&mut aegis, version).await;
        previous = version;
    }
}

/// `COUNT(*)` fails in 0.4.0 and works in 0.6.1. The file keeps the deleted rows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn compressed_databases_with_deleted_rows_pass() {
    const DATABASES: [&str; 2] = ["default", "shop"];
    let aegis = StandIn::start("0.3.0", &[OPEN]).await;
    for database in DATABASES {
        aegis.create_orders(database).await;
        let deletion = "BEGIN; DELETE FROM orders WHERE id < 5; COMMIT";
        aegis.sql(database, deletion).await;
    }
    for version in ["0.4.0", "0.6.1"] {
        aegis.roll(version).await;
        for database in DATABASES {
            aegis.assert_compressed(&format!("databases/{database}.json"));
            assert_eq!(aegis.count_orders(database).await, 25);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn metric_above_the_query_limit_passes() {
    let aegis = StandIn::start("0.3.0", &[OPEN, ("AEGIS_TS_MAX_QUERY_POINTS", "40")]).await;
    aegis
        .post("timeseries/metrics", json!({ "name": "heat" }))
        .await;
    let now = jiff::Timestamp::now().as_second();
    for age in (1..=100).rev() {
        let point = json!({ "metric": "heat", "value": age, "timestamp": now - age * 600 });
        aegis.post("timeseries/write", point).await;
    }
    aegis.save().await;
    assert_output(&aegis.try_roll("0.6.0", "").await, 0, &["tested"]);
    aegis.assert_serves("0.6.0").await;

    let whole = aegis
        .node
        .client
        .post("timeseries/query", json!({ "metric": "heat" }));
    assert!(whole.await.unwrap_err().contains("Status(413"));
    for end in (0..4).map(|quarter| now - quarter * 15_000) {
        let range = json!({ "metric": "heat", "start": end - 15_000, "end": end - 1 });
        assert_eq!(
            aegis.post("timeseries/query", range).await["points_returned"],
            25
        );
    }
}

/// With no trusted proxy, all of the daemon's requests share one limit of 100 a minute.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn more_tables_than_the_rate_limit_pass() {
    const TABLES: usize = 105;
    let aegis = StandIn::start("0.3.0", &[OPEN, ("AEGIS_TRUSTED_PROXIES", "")]).await;
    let create = |n| format!("CREATE TABLE t{n} (id INT); INSERT INTO t{n} VALUES ({n})");
    let statements = Vec::from_iter((0..TABLES).map(create));
    aegis.sql("default", &statements.join("; ")).await;
    aegis.roll("0.6.1").await;
    let listed = aegis.get("tables").await;
    let tables = listed["tables"].as_array().unwrap().iter();
    assert_eq!(tables.filter(|it| it["row_count"] == 1).count(), TABLES);
}
