//! Tests rolls (rolling updates) and rollbacks of the real Aegis server under writes. No
//! acknowledged write may be lost, except in a data model that the operator names with
//! `--accept-loss`.
//!
//! The number passed to `traffic` is the first record ID to write. Each phase has its own range.

use std::fs;

use aegis_updates_testbed::load_balancer::LoadBalancer;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

use super::sessions::Sessions;
use super::traffic::{Client, Model, STORED_MODELS, Traffic};
use super::{AegisCluster, NEW, SEEDED_MODELS};
use crate::data_loss::{FAILED, NEEDS_OPERATOR, ROLLED_BACK, assert_output};

#[tokio::test(flavor = "multi_thread")]
async fn roll_and_rollback_lose_only_what_was_accepted() {
    let Some(mut aegis) = AegisCluster::new(&SEEDED_MODELS).await else {
        return;
    };
    // Vault secrets do not survive a restart, so the roll fails.
    let traffic = aegis.traffic(&[&STORED_MODELS[..], &[Model::Vault]].concat(), 1000);
    assert_output(
        &aegis.roll(&[]).await,
        FAILED,
        &[
            "would lose data (vault:",
            "add --accept-loss vault",
            "streams",
        ],
    );
    traffic.finish(&mut aegis.written).await;
    let documents_before_roll = aegis.written[&Model::Documents].clone();

    // The roll succeeds once that loss is accepted.
    let traffic = aegis.traffic(&STORED_MODELS, 2000);
    let rolled = aegis.roll(&["--accept-loss", "vault"]).await;
    traffic.finish(&mut aegis.written).await;
    aegis.assert_nothing_missing("after the roll").await;
    assert_output(
        &rolled,
        0,
        &[
            "accepted loss of vault",
            "a rollback would lose",
            "stored and replayed",
        ],
    );

    // The old release cannot read the new documents. The rollback restores those from before the
    // roll, which loses later changes.
    let traffic = aegis.traffic(&STORED_MODELS, 3000);
    assert_output(
        &aegis.roll_back(&[]).await,
        NEEDS_OPERATOR,
        &[
            "changes to documents since the roll",
            "add --accept-loss documents",
        ],
    );
    let rolled_back = aegis.roll_back(&["--accept-loss", "documents"]).await;
    traffic.finish(&mut aegis.written).await;
    aegis
        .written
        .insert(Model::Documents, documents_before_roll);
    aegis.assert_nothing_missing("after the rollback").await;
    assert_output(&rolled_back, 0, &["restored documents", "on 0.2.6"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_secrets_needs_no_flag_even_if_daemons_are_killed() {
    let Some(mut aegis) = AegisCluster::new(&[Model::Documents]).await else {
        return;
    };
    let traffic = aegis.traffic(&[Model::Sql, Model::Keys], 1000);
    assert_output(&aegis.roll(&["--detach"]).await, 0, &[]);
    // Kill a daemon while it tries the release on a copy of the data.
    aegis
        .kill_daemon_at("database-data/.aegis-updates-copies/scratch")
        .await;
    // This file keeps the database from being started, and exists from the binary swap until the
    // daemon starts it.
    aegis
        .kill_daemon_at("database.locked-by-aegis-updates")
        .await;
    // This file exists while the daemon stores client writes to replay them after the restart.
    aegis
        .kill_daemon_at("updater/data-checks/writes/release")
        .await;
    assert_output(
        &run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await,
        0,
        &["stored and replayed"],
    );
    let rolled_back = aegis.roll_back(&[]).await;
    traffic.finish(&mut aegis.written).await;
    aegis
        .assert_nothing_missing("after roll and rollback")
        .await;
    assert_output(&rolled_back, 0, &["restored documents", "on 0.2.6"]);
    // No copy of the data is left behind.
    for host in &aegis.cluster.hosts {
        assert!(
            !host
                .database_dir()
                .join(".aegis-updates-copies/scratch")
                .exists()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_writes_survive_a_release_that_crashes() {
    let Some(mut aegis) = AegisCluster::new(&[Model::Documents]).await else {
        return;
    };
    let recipe = Recipe::faulty(NEW, "crash-at-start");
    aegis.new = aegis.cluster.publish(&recipe, "crashing").await.unwrap();
    let traffic = aegis.traffic(&STORED_MODELS, 1000);
    let failed = aegis.roll(&["--skip-rehearsal"]).await;
    traffic.finish(&mut aegis.written).await;
    aegis
        .assert_nothing_missing("after the automatic rollback")
        .await;
    assert_output(&failed, ROLLED_BACK, &["stored and replayed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_users_is_checked_and_needs_no_listener() {
    let Some(mut aegis) = AegisCluster::new(&[Model::Keys, Model::Documents]).await else {
        return;
    };
    // Enable authentication by restarting the databases with an administrator account.
    let (user, password) = ("admin", "Correct-Horse-9-Battery");
    let credentials = aegis.cluster.directory().join("credentials");
    fs::write(&credentials, format!("{user}\n{password}\n")).unwrap();
    let auth_config = format!(
        "credentials_file = {credentials:?}\n[database.environment]\nAEGIS_ADMIN_USERNAME = {user:?}\nAEGIS_ADMIN_PASSWORD = {password:?}"
    );
    // A node with users cannot join peers that have none yet.
    let self_evidence = |_: &_| r#"rejoin_evidence = "self""#.to_owned();
    stage::configure(
        &mut aegis.cluster,
        r#"rejoin_evidence = "peers""#,
        self_evidence,
    )
    .await;
    stage::configure(&mut aegis.cluster, "[database.environment]", |_| {
        auth_config.clone()
    })
    .await;
    let restart = [&["--yes", "restart"], &FAST_ROLL_FLAGS[..]].concat();
    // The restart is rejected with exit code 3 until every host has reported its database.
    let restarted = wait_for(WAIT_TIMEOUT * 3, "the restart is accepted", async || {
        Some(run_cli(&aegis.cluster, "n1", &restart).await)
            .filter(|output| output.status.code() != Some(3))
    });
    assert_output(&restarted.await, 0, &[]);

    let login = json!({ "username": user, "password": password });
    let sessions = Some(Sessions::new(aegis.cluster.databases(), login).into());
    let client = Client {
        address: aegis.balancer.address().to_string(),
        token: None,
        sessions,
    };
    // With users, SQL is not replicated. Documents stay unchanged, so the rollback needs no flag.
    let traffic = Traffic::start(
        client,
        &[Model::Keys, Model::TimeSeries, Model::Graph],
        1000,
    );
    assert_output(
        &aegis.roll(&[]).await,
        0,
        &["replicates nothing", "a rollback would lose"],
    );
    assert_output(&aegis.roll_back(&[]).await, 0, &["restored documents"]);
    traffic.finish(&mut aegis.written).await;
    // Log in at each node, because a token is valid only on the node that issued it.
    for node in &mut aegis.nodes {
        let session = node
            .post(
                "auth/login",
                json!({ "username": user, "password": password }),
            )
            .await;
        node.token = session.unwrap()["token"].as_str().map(str::to_owned);
    }
    aegis.assert_nothing_missing("with users").await;
}
