//! Starts the current build on a store of the previous release that needs an operator's repair.

use std::fs;

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::store::{self, Presence};
use aegis_updates_testbed::support::programs::assert_prints;
use serde_json::json;

use crate::conversion::Conversion;
use crate::fixture::Scene;
use crate::store::Store;
use crate::table::{self, PREVIOUS_RELEASE};

/// RocksDB would open the store without its newest entries and its vote, and create a new log.
#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn store_without_its_write_ahead_log_is_not_converted() {
    let (cluster, _) = table::find(PREVIOUS_RELEASE).unpack(Scene::Paused).await;
    let conversion = Conversion::prepare(&cluster, "db1");
    for entry in fs::read_dir(conversion.data_dir.join("raft/db")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|it| it == "log") {
            fs::remove_file(path).unwrap();
        }
    }
    let before = Store::read(&cluster, "db1");
    // The first start must not hide the damage from the second.
    for _ in 0..2 {
        let output = conversion.attempt(&mut cluster.command("db1").into_std());
        assert_prints(&output.stderr, &["*.log", "the write-ahead log is missing"]);
        assert!(!conversion.is_finished());
        assert!(Store::read(&cluster, "db1") == before);
    }
}

#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn recovery_that_was_interrupted_before_the_upgrade_finishes() {
    let (mut cluster, manifest) = table::find(PREVIOUS_RELEASE).unpack(Scene::Paused).await;
    // The first step of `cluster recover` moves the store to the next incarnation, without converting it.
    let meta = Store::read(&cluster, "db1").meta;
    let identity = rmp_serde::from_slice(&meta[b"identity".as_slice()]).unwrap();
    let raft = cluster.path("db1/updater/raft");
    let opened = store::Store::open(&raft, identity, Presence::MustExist, Fatal::new(|_| {}));
    opened.unwrap().recover().unwrap();
    assert_eq!(
        Store::read(&cluster, "db1").head()["version"],
        table::find(PREVIOUS_RELEASE).version
    );

    cluster
        .run("db1", "cluster recover --yes --config db1/config.toml")
        .await;
    cluster.start("db1");
    let is_only_voter = async || {
        let response = cluster.try_get("db1", "/cluster").await?;
        (response["voters"] == json!([1])).then_some(())
    };
    cluster
        .wait_for("db1 is the only voter", is_only_voter)
        .await;
    cluster
        .run("db1", "token create --role viewer --id after")
        .await;
    let plan = cluster
        .get("db1", &format!("/plans/{}", manifest.open_plan))
        .await;
    assert_eq!(plan["plan"]["status"], "Paused");
}
