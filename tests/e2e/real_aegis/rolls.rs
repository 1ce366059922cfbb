//! Tests rolls (rolling updates) and rollbacks of the real Aegis server under writes. No
//! acknowledged write may be lost, and no command may need `--accept-loss`.
//!
//! The number passed to `traffic` is the first record ID to write. Each phase has its own range.

use std::fs;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::wait::wait_for;
use hyper::StatusCode;
use serde_json::{Value, json};

use super::interruptions::{Interrupter, Operation, add_secrets};
use super::sessions::Sessions;
use super::traffic::{ALL_MODELS, Client, Model, Traffic};
use super::{
    AegisCluster, CARRIED, CONVERTED, NEW, OLD, REPLAYED, SEEDED_MODELS, WILL_CONVERT, leaks,
};
use crate::data_loss::{ROLLED_BACK, assert_output};
use crate::quorum_loss::{StopMode, resume_daemons, stop_daemons, wait_for_ready_status};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over a minute; CI runs the variants with a login and with killed daemons"]
async fn roll_and_rollback_lose_nothing() {
    let mut aegis = AegisCluster::new(&SEEDED_MODELS).await;
    let traffic = aegis.traffic(&ALL_MODELS, 1000);
    let (rolled, ()) = tokio::join!(
        aegis.roll(&[]),
        leaks::assert_export_is_found(&aegis.cluster)
    );
    traffic.finish(&mut aegis.written).await;
    assert_output(&rolled, 0, &[CARRIED, REPLAYED]);
    aegis.assert_nothing_missing("after the roll").await;
    leaks::assert_none(&aegis.cluster, &rolled).await;

    let traffic = aegis.traffic(&ALL_MODELS, 2000);
    let rolled_back = aegis.roll_back(&[]).await;
    traffic.finish(&mut aegis.written).await;
    assert_output(&rolled_back, 0, &[CARRIED, CONVERTED, "on 0.2.6"]);
    aegis.assert_nothing_missing("after the rollback").await;
    leaks::assert_none(&aegis.cluster, &rolled_back).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes about a minute; CI interrupts the same operations in a rollback"]
async fn roll_survives_an_interrupted_export_and_import() {
    let mut aegis = AegisCluster::new(&SEEDED_MODELS).await;
    add_secrets(&mut aegis).await;
    let traffic = aegis.traffic(&ALL_MODELS, 1000);
    let mut interrupter = Interrupter::new(&aegis.cluster);
    assert_output(&aegis.roll(&["--detach"]).await, 0, &[]);
    interrupter
        .kill_during(&mut aegis.cluster, &[Operation::Export, Operation::Import])
        .await;
    let rolled = run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await;
    traffic.finish(&mut aegis.written).await;
    assert_output(&rolled, 0, &[CARRIED]);
    interrupter.assert_repeated();
    aegis.assert_nothing_missing("after the roll").await;
    leaks::assert_none(&aegis.cluster, &rolled).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes about a minute"]
async fn rollback_after_a_quorum_loss_needs_no_operator() {
    let mut aegis = AegisCluster::new(&SEEDED_MODELS).await;
    let traffic = aegis.traffic(&ALL_MODELS, 1000);
    assert_output(&aegis.roll(&["--detach"]).await, 0, &[]);
    let updated = wait_for(WAIT_TIMEOUT * 2, "a node is updated", async || {
        versions(&aegis)
            .await
            .iter()
            .position(|version| version == NEW)
    })
    .await;
    let mut others = aegis.cluster.names();
    let name = others.remove(updated);
    wait_for_ready_status(&aegis.cluster, &name, StatusCode::OK, WAIT_TIMEOUT).await;
    stop_daemons(&mut aegis.cluster, &others, StopMode::Killed).await;
    // Neither the data-directory copy nor the roll's export has these records.
    for model in [Model::Documents, Model::Vault] {
        aegis.nodes[updated].write(model, 999).await.unwrap();
        aegis.written.entry(model).or_default().insert(999);
    }
    let grace = aegis.cluster.tools.timings.quorum_loss_grace.as_duration();
    tokio::time::sleep(grace * 2).await;
    resume_daemons(&mut aegis.cluster, &others, StopMode::Killed).await;

    let ended = run_cli(&aegis.cluster, &name, &["watch", "p-1"]).await;
    traffic.finish(&mut aegis.written).await;
    assert_output(&ended, ROLLED_BACK, &[CARRIED, CONVERTED]);
    let response = aegis.cluster.api.get("/plans/p-1", WAIT_TIMEOUT).await;
    assert_eq!(response.unwrap()["plan"]["turned_for"], "quorum_lost");
    assert_eq!(versions(&aegis).await, [OLD; 3]);
    aegis.assert_nothing_missing("after the rollback").await;
}

/// Returns each database's version, or `Null` if it does not respond.
async fn versions(aegis: &AegisCluster) -> Vec<Value> {
    let mut versions = Vec::new();
    for node in &aegis.nodes {
        let health = request("GET", &node.address, "/health", None).await;
        versions.push(health.map_or(Value::Null, |health| health.json()["version"].clone()));
    }
    versions
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn summary_has_the_wait_of_clients_if_a_daemon_is_killed() {
    let mut aegis = AegisCluster::new(&SEEDED_MODELS).await;
    assert_output(&aegis.roll(&["--detach"]).await, 0, &[]);
    aegis
        .kill_daemon_at(&["database.locked-by-aegis-updates"])
        .await;
    let rolled = run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await;
    assert_output(&rolled, 0, &[" s on every node of the plan"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn roll_and_rollback_lose_nothing_if_daemons_are_killed() {
    let mut aegis = AegisCluster::new(&SEEDED_MODELS).await;
    add_secrets(&mut aegis).await;
    let traffic = aegis.traffic(&ALL_MODELS, 1000);
    assert_output(&aegis.roll(&["--detach"]).await, 0, &[]);
    // Kill a daemon while it tries the release on a copy of the data.
    aegis.kill_daemon_at(&["./*/scratch"]).await;
    // This file keeps the database from being started, and exists from the binary swap until the
    // daemon starts it.
    aegis
        .kill_daemon_at(&["database.locked-by-aegis-updates"])
        .await;
    // These files mark the start of the replay of the stored writes.
    aegis
        .kill_daemon_at(&[
            "updater/data-checks/writes/fence",
            "updater/data-checks/writes/release",
        ])
        .await;
    let rolled = run_cli(&aegis.cluster, "n1", &["watch", "p-1"]).await;
    assert_output(&rolled, 0, &[CARRIED, REPLAYED]);
    leaks::assert_none(&aegis.cluster, &rolled).await;

    let mut interrupter = Interrupter::new(&aegis.cluster);
    // The command keeps following the plan while its daemon restarts.
    let mut command = stage::command(&aegis.cluster, "n1");
    command.args(["--yes", "rollback"]).kill_on_drop(true);
    let rollback = tokio::spawn(async move { command.output().await.unwrap() });
    let operations = [Operation::Export, Operation::Conversion, Operation::Import];
    interrupter
        .kill_during(&mut aegis.cluster, &operations)
        .await;
    let rolled_back = rollback.await.unwrap();
    traffic.finish(&mut aegis.written).await;
    assert_output(&rolled_back, 0, &[CARRIED, CONVERTED]);
    interrupter.assert_repeated();
    assert_eq!(versions(&aegis).await, [OLD; 3]);
    aegis
        .assert_nothing_missing("after roll and rollback")
        .await;
    leaks::assert_none(&aegis.cluster, &rolled_back).await;
    // No temporary copy of the data is left behind.
    for host in &aegis.cluster.hosts {
        for copy in fs::read_dir(&store_paths(&host.database_dir()).unwrap()[0]).unwrap() {
            let name = copy.unwrap().file_name().into_string().unwrap();
            assert!(
                name != "scratch" && !name.starts_with("converted-"),
                "{name} remains on {}",
                host.name
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn stored_writes_survive_a_release_that_crashes() {
    let mut aegis = AegisCluster::new(&[Model::Documents, Model::Vault]).await;
    let recipe = Recipe::faulty(NEW, "crash-at-start");
    aegis.new = aegis.cluster.publish(&recipe, "crashing").await.unwrap();
    let traffic = aegis.traffic(&ALL_MODELS, 1000);
    let failed = aegis.roll(&["--skip-rehearsal"]).await;
    traffic.finish(&mut aegis.written).await;
    aegis
        .assert_nothing_missing("after the automatic rollback")
        .await;
    assert_output(&failed, ROLLED_BACK, &[REPLAYED, CARRIED]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn cluster_with_users_is_checked_and_needs_no_listener() {
    let mut aegis = AegisCluster::new(&[Model::Keys, Model::Documents]).await;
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
    let sessions = Some(Sessions::new(aegis.cluster.databases(), login.clone()).into());
    let client = Client {
        address: aegis.balancer.address().to_string(),
        token: None,
        sessions,
    };
    // The daemons could not log in before the restart, so the vault is filled only now.
    log_in(&mut aegis.nodes, &login).await;
    for (node, first_id) in aegis.nodes.iter().zip([0, 100, 200]) {
        for id in first_id..first_id + 20 {
            node.write(Model::Vault, id).await.unwrap();
            aegis.written.entry(Model::Vault).or_default().insert(id);
        }
    }
    // With users, SQL is not replicated, so each row is on one node only.
    let traffic = Traffic::start(client, &ALL_MODELS, 1000);
    let (rolled, ()) = tokio::join!(
        aegis.roll(&[]),
        leaks::assert_export_is_found(&aegis.cluster)
    );
    assert_output(
        &rolled,
        0,
        &["checked on every node of the plan", CARRIED, "log in again"],
    );
    assert!(rolled.stdout.split(|it| *it == b'\n').count() <= 15);
    let shown = run_cli(&aegis.cluster, "n1", &["plan", "show", "p-2"]).await;
    assert_output(&shown, 0, &["to carry across", WILL_CONVERT]);
    for standing in ["replicates nothing", "login sessions"] {
        assert!(!format!("{rolled:?}").contains(standing), "{rolled:?}");
    }
    let rolled_back = aegis.roll_back(&[]).await;
    assert_output(&rolled_back, 0, &[CARRIED, CONVERTED]);
    traffic.finish(&mut aegis.written).await;
    log_in(&mut aegis.nodes, &login).await;
    let mut missing_rows = aegis.written.remove(&Model::Sql).unwrap();
    for node in &aegis.nodes {
        missing_rows = &missing_rows - &node.read(Model::Sql).await;
    }
    assert!(missing_rows.is_empty(), "no node has {missing_rows:?}");
    aegis.assert_nothing_missing("with users").await;
    leaks::assert_none(&aegis.cluster, &rolled_back).await;
}

/// Logs in at each node, because a token is valid only on the node that issued it.
async fn log_in(nodes: &mut [Client], login: &Value) {
    for node in nodes {
        let session = node.post("auth/login", login.clone()).await.unwrap();
        node.token = session["token"].as_str().map(str::to_owned);
    }
}
