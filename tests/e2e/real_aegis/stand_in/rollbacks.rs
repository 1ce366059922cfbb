//! Rollbacks from the stand-in that would discard records which no count shows.

use std::fs;

use rustix::process::Signal;

use super::fixture::{OPEN, StandIn};
use crate::data_loss::{NEEDS_OPERATOR, assert_output};
use crate::real_aegis::traffic::Model;
use crate::rounds::data::processes;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn database_created_since_the_roll_needs_consent() {
    let aegis = StandIn::start("0.3.0", &[OPEN]).await;
    aegis.create_orders("default").await;
    aegis.roll("0.4.0").await;
    aegis.create_orders("shop").await;
    aegis.assert_compressed("databases/shop.json");
    let consent = "--accept-loss sql";
    aegis
        .roll_back("", NEEDS_OPERATOR, &[consent], "0.4.0")
        .await;
    assert_eq!(aegis.count_orders("shop").await, 30);
    aegis.roll_back(consent, 0, &[], "0.3.0").await;
    assert_eq!(aegis.count_orders("default").await, 30);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn new_database_needs_consent_if_it_holds_the_only_rows() {
    let aegis = StandIn::start("0.3.0", &[OPEN]).await;
    aegis.roll("0.4.0").await;
    aegis.create_orders("shop").await;
    aegis
        .roll_back("", NEEDS_OPERATOR, &["--accept-loss sql"], "0.4.0")
        .await;
    aegis.roll("0.5.0").await;
    assert_eq!(aegis.count_orders("shop").await, 30);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn expiring_keys_pass_a_roll_and_need_consent_for_a_restore() {
    let aegis = StandIn::start("0.3.0", &[OPEN]).await;
    aegis.write_expiring_keys(0..30).await;
    aegis.roll("0.4.0").await;
    aegis.assert_compressed("kv_store.json");
    aegis.write_expiring_keys(30..40).await;
    let consent = "--accept-loss keys";
    aegis
        .roll_back("", NEEDS_OPERATOR, &[consent], "0.4.0")
        .await;
    assert_eq!(aegis.get("kv/keys").await["total"], 40);
    aegis.roll_back(consent, 0, &[], "0.3.0").await;
    assert_eq!(aegis.get("kv/keys").await["total"], 30);
}

/// The release crashes during its soak and then fails at each start, so nothing empties its log.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn automatic_rollback_does_not_discard_the_redo_log() {
    const FLAGS: &str =
        "--allow-downtime --drain-grace 100ms --ready-settle 0s --soak 2m --health-grace 2s";
    let aegis = StandIn::start("0.6.0", &[OPEN]).await;
    aegis.write(Model::Keys, 0..20).await;
    let read_log = || {
        let generations = fs::read_dir(aegis.node.path("data/oplog"))
            .into_iter()
            .flatten();
        Vec::from_iter(generations.flat_map(|it| fs::read(it.unwrap().path()).unwrap()))
    };
    let crash = async {
        aegis.assert_serves("0.6.1").await;
        aegis.write(Model::Keys, 20..40).await;
        assert!(processes::signal(aegis.pid(), Signal::KILL));
        read_log()
    };
    let roll = aegis.run_with_release("roll", "0.6.1 fails-on-log", FLAGS);
    let (rolled, log) = tokio::join!(roll, crash);
    assert_output(&rolled, NEEDS_OPERATOR, &["oplog"]);
    assert_eq!(aegis.serving_version().await, None);
    assert!(!log.is_empty() && read_log() == log);

    aegis
        .roll_back("--accept-loss other-files", 0, &[], "0.6.0")
        .await;
    aegis.assert_holds(Model::Keys, 0..20).await;
    assert!(
        read_log().is_empty(),
        "a later release would replay the log over newer keys"
    );
}
