//! Starts the current build on each fixture. Each test checks that the API still reports the
//! recorded contents, and finishes the plan that was active.
//!
//! `FORMAT_1`, `FORMAT_2` and `VERSION_2` to `VERSION_6` select the release by its storage format or
//! cluster version, and `RELEASE_0_6` by its number. `Scene` selects the status of the active plan.

use std::fs;

use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_raft::pki::{self, Authority, Credentials};
use rocksdb::{DB, IteratorMode, Options};
use serde_json::{Value, json};

use crate::cluster::{Cluster, NEWEST_VERSION, NODES, SPARE};
use crate::fixture::{
    self, FORMAT_1, FORMAT_2, JOURNAL, KEPT_WAIT_PLAN, Manifest, PENDING_PLAN, RELEASE_0_6,
    SPARE_PLAN, SPARE_SCOPE, Scene, VERSION_2, VERSION_3, VERSION_4, VERSION_5, VERSION_6,
};
use crate::scenario::{self, NEW_VERSION, OLD_VERSION};

/// Response fields that are not compared: display text, values derived from the current state, and
/// `drain_then`, which was renamed to `in_flight`.
const NOT_COMPARED: [&str; 9] = [
    "told",
    "next",
    "for_ms",
    "in_hand",
    "quorum_lost",
    "waiting",
    "activation",
    "records",
    "drain_then",
];

/// The fields that follow the hosts' latest reports or the active plan, even in a plan that has ended.
/// `*` stands for each element of an array.
const LIVE_FIELDS: [&str; 11] = [
    "plan/nodes/*/digest",
    "plan/nodes/*/healthy",
    "plan/nodes/*/version",
    "plan/mixed",
    "plan/versions",
    "releases/*/not_for_us",
    "releases/*/runs_on",
    "scopes/*/failure",
    "scopes/*/residency",
    "scopes/*/transition",
    "scopes/*/versions",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_1_roll_in_progress_completes() {
    let (cluster, manifest) = open(FORMAT_1, Scene::InProgress).await;
    complete(&cluster, &manifest).await;
    assert_credentials_are_migrated(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_1_paused_roll_resumes_and_can_be_rolled_back() {
    let (cluster, manifest) = open(FORMAT_1, Scene::Paused).await;
    resume(&cluster, &manifest).await;
    let rollback = format!("rollback {} --yes", manifest.open_plan);
    cluster.run("db1", &rollback).await;
    assert_serving(&cluster, OLD_VERSION).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_1_rollback_in_progress_completes() {
    let (cluster, manifest) = open(FORMAT_1, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_2_roll_in_progress_completes() {
    let (cluster, manifest) = open(FORMAT_2, Scene::InProgress).await;
    assert_cache_floors_hold(&cluster).await;
    complete(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_2_paused_roll_resumes() {
    let (cluster, manifest) = open(FORMAT_2, Scene::Paused).await;
    resume(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_2_rollback_in_progress_completes() {
    let (cluster, manifest) = open(FORMAT_2, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn format_2_export_verifies_and_backup_restores() {
    verify_export_and_restore_backup(FORMAT_2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_2_roll_in_progress_completes() {
    let (cluster, manifest) = open(VERSION_2, Scene::InProgress).await;
    assert_cache_floors_hold(&cluster).await;
    complete(&cluster, &manifest).await;
    let version = cluster.get("db1", "/cluster").await["version"].take();
    assert_eq!(version, 2, "only an operator raises the cluster version");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_2_paused_roll_resumes_after_finalize() {
    let (cluster, manifest) = open(VERSION_2, Scene::Paused).await;
    scenario::finalize(&cluster).await;
    assert_eq!(
        cluster.get("db1", "/cluster").await["version"],
        NEWEST_VERSION
    );
    resume(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_2_rollback_in_progress_completes() {
    let (cluster, manifest) = open(VERSION_2, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_2_export_verifies_and_backup_restores() {
    verify_export_and_restore_backup(VERSION_2).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_3_roll_in_progress_completes() {
    let (cluster, manifest) = open(VERSION_3, Scene::InProgress).await;
    assert_cache_floors_hold(&cluster).await;
    complete(&cluster, &manifest).await;
    assert_eq!(cluster.get("db1", "/cluster").await["version"], 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_3_paused_roll_resumes() {
    let (cluster, manifest) = open(VERSION_3, Scene::Paused).await;
    for node in NODES {
        assert_policies_are_kept(&cluster, node).await;
        assert_eq!(cluster.get(node, "/snapshots").await["approvals_needed"], 3);
    }
    resume(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_3_rollback_in_progress_completes() {
    let (cluster, manifest) = open(VERSION_3, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_3_export_verifies_and_backup_restores() {
    let cluster = verify_export_and_restore_backup(VERSION_3).await;
    assert_policies_are_kept(&cluster, "db1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_4_roll_in_progress_completes() {
    let (cluster, manifest) = open(VERSION_4, Scene::InProgress).await;
    assert_cache_floors_hold(&cluster).await;
    complete(&cluster, &manifest).await;
    assert_eq!(cluster.get("db1", "/cluster").await["version"], 4);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_4_paused_roll_resumes() {
    let (cluster, manifest) = open(VERSION_4, Scene::Paused).await;
    resume(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_4_rollback_completes_and_removed_node_gets_its_state_back() {
    let (mut cluster, manifest) = open(VERSION_4, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
    rejoin_and_roll_back_spare(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_4_export_verifies_and_backup_restores() {
    let cluster = verify_export_and_restore_backup(VERSION_4).await;
    assert_policies_are_kept(&cluster, "db1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_5_roll_in_progress_completes() {
    let (cluster, manifest) = open(VERSION_5, Scene::InProgress).await;
    assert_cache_floors_hold(&cluster).await;
    complete(&cluster, &manifest).await;
    assert_eq!(cluster.get("db1", "/cluster").await["version"], 5);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_5_paused_roll_resumes() {
    let (cluster, manifest) = open(VERSION_5, Scene::Paused).await;
    for node in NODES {
        let response = cluster.get(node, &format!("/plans/{KEPT_WAIT_PLAN}")).await;
        assert_eq!(response["plan"]["kept_waits"], json!(["drain"]), "{node}");
    }
    resume(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_5_rollback_completes_and_removed_node_gets_its_state_back() {
    let (mut cluster, manifest) = open(VERSION_5, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
    rejoin_and_roll_back_spare(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_5_export_verifies_and_backup_restores() {
    let cluster = verify_export_and_restore_backup(VERSION_5).await;
    assert_policies_are_kept(&cluster, "db1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_6_paused_roll_resumes() {
    let (cluster, manifest) = open(VERSION_6, Scene::Paused).await;
    let nodes = cluster.get("db1", "/nodes").await.to_string();
    assert!(nodes.contains("rack=inherited"), "{nodes}");
    assert_eq!(spare_scope(&cluster).await["removed_nodes"], json!([SPARE]));
    resume(&cluster, &manifest).await;
    assert_eq!(cluster.get("db1", "/cluster").await["version"], 6);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_6_rollback_completes_and_replaced_node_returns_to_its_scope() {
    let (mut cluster, manifest) = open(VERSION_6, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
    rejoin_and_roll_back_spare(&mut cluster).await;
    let scope = spare_scope(&cluster).await;
    assert_eq!(scope["nodes"], json!([SPARE, "db2", "db3"]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_6_export_verifies_and_backup_restores() {
    let cluster = verify_export_and_restore_backup(VERSION_6).await;
    assert_policies_are_kept(&cluster, "db1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn release_0_6_paused_roll_resumes() {
    let (cluster, manifest) = open(RELEASE_0_6, Scene::Paused).await;
    resume(&cluster, &manifest).await;
    assert_eq!(cluster.get("db1", "/cluster").await["version"], 6);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn release_0_6_rollback_completes() {
    let (cluster, manifest) = open(RELEASE_0_6, Scene::RollingBack).await;
    roll_back(&cluster, &manifest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn release_0_6_export_verifies_and_backup_restores() {
    let cluster = verify_export_and_restore_backup(RELEASE_0_6).await;
    assert_policies_are_kept(&cluster, "db1").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn version_5_and_6_rows_keep_every_field() {
    for commit in [VERSION_5, VERSION_6, RELEASE_0_6] {
        assert_rows_keep_every_field(commit).await;
    }
}

/// Reads the store directly, because the API does not report every stored field.
async fn assert_rows_keep_every_field(commit: &str) {
    let (cluster, _) = fixture::unpack(commit, Scene::Paused).await;
    let path = cluster.path("db1/updater/raft/db");
    let columns = ["meta", "log", "state", "journal"];
    let db = DB::open_cf_for_read_only(&Options::default(), path, columns, false).unwrap();
    let mut rows = Vec::new();
    for row in db.iterator_cf(db.cf_handle("state").unwrap(), IteratorMode::Start) {
        let (key, value) = row.unwrap();
        rows.push((key.into_vec(), value.into_vec()));
    }
    let state = persistence::restore(rows.iter().cloned()).unwrap();

    let token = state.tokens.values().find(|token| token.id == "monitor");
    assert!(token.unwrap().rotated_wall_ms.is_some());
    let hold = state.head.holds.values().next().unwrap();
    assert_eq!(hold.since_wall_ms, Some(hold.until_wall_ms - 1_000));
    let encoded = persistence::all_rows(&state).unwrap();
    for row in &rows {
        let key = String::from_utf8_lossy(&row.0);
        assert!(
            encoded.contains(row),
            "{commit}: the encoding of {key} has changed"
        );
    }
}

/// Returns `SPARE_SCOPE` as the API reports it.
async fn spare_scope(cluster: &Cluster) -> Value {
    let response = cluster.get("db1", "/scopes").await;
    let mut scopes = response["scopes"].as_array().unwrap().iter();
    scopes.find(|it| it["name"] == SPARE_SCOPE).unwrap().clone()
}

/// Joins the removed node again, and asserts that it has its label and its rollback target.
async fn rejoin_and_roll_back_spare(cluster: &mut Cluster) {
    scenario::join(cluster, SPARE).await;
    let nodes = cluster.get("db1", "/nodes").await.to_string();
    assert!(nodes.contains("role=spare"), "{nodes}");
    cluster
        .wait_for_plan(SPARE_PLAN, |plan| scenario::has_node(plan, SPARE))
        .await;
    cluster
        .run("db1", &format!("rollback {SPARE_PLAN} --yes"))
        .await;
    assert!(cluster.database_health(SPARE).await.contains(OLD_VERSION));
}

/// Asserts that the node has the policies that `scenario::add_version_3_features` set.
async fn assert_policies_are_kept(cluster: &Cluster, node: &str) {
    let policies = cluster.get(node, "/policies/activation/cluster").await;
    assert_eq!(policies["discovery"]["interval"], "7m", "{policies}");
    assert_eq!(policies["sharing"]["enabled"], false, "{policies}");
}

/// Returns the new single-node cluster into which the backup was restored.
async fn verify_export_and_restore_backup(commit: &str) -> Cluster {
    let (mut cluster, _) = fixture::unpack(commit, Scene::InProgress).await;
    cluster.run("db1", "journal verify journal.jsonl").await;
    // Replace db1's data with a new cluster, and restore the fixture's backup into that.
    fs::remove_dir_all(cluster.path("db1/updater")).unwrap();
    fs::remove_file(cluster.path("db1/.database.aegis-updates-cluster")).unwrap();
    scenario::init(&mut cluster).await;
    assert_eq!(
        cluster.get("db1", "/cluster").await["version"],
        NEWEST_VERSION
    );

    cluster
        .run("db1", "cluster restore backup.jsonl --yes")
        .await;
    assert_tokens_work(&cluster).await;
    assert!(cluster.run("db1", "scope list").await.contains("payments"));
    assert!(
        cluster
            .run("db1", "release list")
            .await
            .contains(NEW_VERSION)
    );
    cluster
}

/// Starts the daemons on a fixture, and checks its contents on every node.
async fn open(commit: &str, scene: Scene) -> (Cluster, Manifest) {
    let (mut cluster, manifest) = fixture::unpack(commit, scene).await;
    let snapshots = fs::read_dir(cluster.path("db1/updater/raft/images")).unwrap();
    assert_ne!(snapshots.count(), 0, "the fixture has a Raft snapshot");
    cluster.start_all().await;
    assert_members_agree(&cluster).await;
    for node in NODES {
        assert_contents(&cluster, node, &manifest, scene).await;
    }
    assert_tokens_work(&cluster).await;
    (cluster, manifest)
}

async fn resume(cluster: &Cluster, manifest: &Manifest) {
    let resume = format!("plan resume {} --forward --yes", manifest.open_plan);
    cluster.run("db1", &resume).await;
    complete(cluster, manifest).await;
}

async fn complete(cluster: &Cluster, manifest: &Manifest) {
    scenario::finish(cluster, &manifest.open_plan, "Completed").await;
    assert_serving(cluster, NEW_VERSION).await;
    assert_members_agree(cluster).await;
}

async fn roll_back(cluster: &Cluster, manifest: &Manifest) {
    scenario::finish(cluster, &manifest.open_plan, "RolledBack").await;
    assert_serving(cluster, OLD_VERSION).await;
    assert_members_agree(cluster).await;
    // A backup needs a state snapshot, for which the members sign a digest of their state.
    scenario::save_output(cluster, "new.jsonl", "cluster backup").await;
    cluster.run("db1", "journal verify new.jsonl").await;
}

/// Asserts that the node still reports everything that the released build reported.
async fn assert_contents(cluster: &Cluster, node: &str, manifest: &Manifest, scene: Scene) {
    let recorded = |route: &str| manifest.responses.get(route);
    for plan in recorded("/plans").unwrap()["plans"].as_array().unwrap() {
        let id = plan["id"].as_str().unwrap();
        let route = format!("/plans/{id}");
        // The paused scene ends with a cancellation that the followers had not applied. The active
        // plan is compared only while it is paused, because it otherwise advances.
        if id == PENDING_PLAN && scene == Scene::Paused {
            assert_eq!(
                cluster.get(node, &route).await["plan"]["status"],
                "Cancelled",
                "the unapplied entry is applied"
            );
        } else if id != manifest.open_plan || scene == Scene::Paused {
            assert_response(cluster, node, &route, json!({ "plan": plan }), scene).await;
        }
    }
    for route in ["/tokens", "/scopes", "/releases", "/snapshots"] {
        if let Some(recorded_value) = recorded(route) {
            assert_response(cluster, node, route, recorded_value.clone(), scene).await;
        }
    }
    let journal = cluster.get(node, JOURNAL).await;
    check_contains(
        &journal["records"],
        &recorded(JOURNAL).unwrap()["records"],
        "journal",
    )
    .unwrap();
}

/// Compares a response with the recorded one. `LIVE_FIELDS` are compared only while the plan is paused.
async fn assert_response(
    cluster: &Cluster,
    node: &str,
    route: &str,
    mut recorded: Value,
    scene: Scene,
) {
    if scene != Scene::Paused {
        for path in LIVE_FIELDS {
            remove_field(&mut recorded, path);
        }
    }
    let path = format!("{node} {route}");
    let compare = async || check_contains(&cluster.get(node, route).await, &recorded, &path);
    if let Err(difference) = compare().await {
        assert_eq!(scene, Scene::Paused, "{difference}");
        // The databases start with the daemons, and a slow one is briefly reported as down.
        let description = format!("this difference is gone: {difference}");
        cluster
            .wait_for(&description, async || compare().await.ok())
            .await;
    }
}

fn remove_field(value: &mut Value, path: &str) {
    match (value, path.split_once('/')) {
        (Value::Array(elements), Some(("*", rest))) => {
            for element in elements {
                remove_field(element, rest);
            }
        }
        (Value::Object(fields), Some((name, rest))) => {
            if let Some(field) = fields.get_mut(name) {
                remove_field(field, rest);
            }
        }
        (Value::Object(fields), None) => drop(fields.remove(path)),
        _ => {}
    }
}

/// Checks that `current` has every field and array element of `recorded_value`, with the same value.
fn check_contains(current: &Value, recorded_value: &Value, path: &str) -> Result<(), String> {
    match recorded_value {
        Value::Object(fields) => {
            // Released builds dropped a node's failure class once it was rolled back.
            let is_corrected = |name: &str| {
                name == "class"
                    && recorded_value["status"] == "RolledBack"
                    && recorded_value["class"].is_null()
            };
            // A join token lasts an hour, which the fake wall clock alone does not preserve.
            let may_expire = |name: &str| name == "valid" && recorded_value["grants"] == "join";
            let fields = fields.iter();
            let fields = fields.filter(|(name, _)| !is_corrected(name) && !may_expire(name));
            for (name, value) in fields.filter(|(name, _)| !NOT_COMPARED.contains(&name.as_str())) {
                check_contains(&current[name], value, &format!("{path}/{name}"))?;
            }
        }
        Value::Array(elements) => {
            for (index, value) in elements.iter().enumerate() {
                check_contains(&current[index], value, &format!("{path}/{index}"))?;
            }
        }
        _ if current == recorded_value => {}
        _ => return Err(format!("{path} is {current}, and was {recorded_value}")),
    }
    Ok(())
}

async fn assert_cache_floors_hold(cluster: &Cluster) {
    // The fixture invalidated `prices` at cache epoch 12, and all keys at epoch 5. A value from an
    // earlier epoch must still be rejected.
    for (key, min_epoch) in [("prices", 12), ("other", 5)] {
        let set = |epoch: u64| format!("cache set {key} value --epoch {epoch}");
        let stale = cluster.try_run("db1", &set(min_epoch - 1)).await;
        assert!(!stale.status.success(), "{stale:?}");
        cluster.run("db1", &set(min_epoch)).await;
    }
}

async fn assert_tokens_work(cluster: &Cluster) {
    let list = |token: &str| format!("plan list {}", scenario::with_token(token));
    cluster.run("db1", &list("viewer")).await;
    let revoked = cluster.try_run("db1", &list("revoked")).await;
    // Exit code 4 means that the token was not accepted.
    assert_eq!(revoked.status.code(), Some(4), "{revoked:?}");
}

/// Asserts that every member has the same state digest at the same log index, and an intact
/// journal.
pub async fn assert_members_agree(cluster: &Cluster) {
    let at_same_index = async || {
        let path = "/cluster?consistency=local&digest=true";
        let states = NODES.map(|node| cluster.try_get(node, path));
        let states = futures_util::future::join_all(states).await;
        let states: Vec<Value> = states
            .into_iter()
            .map(|state| Some(state?["state"].take()))
            .collect::<Option<_>>()?;
        states
            .iter()
            .all(|state| state["index"] == states[0]["index"])
            .then_some(states)
    };
    let states = cluster
        .wait_for("all members are at one index", at_same_index)
        .await;
    assert!(states[0]["digest"].is_string());
    assert!(
        states.iter().all(|state| *state == states[0]),
        "{states:#?}"
    );
    for node in NODES {
        let verified = cluster.get(node, "/journal/verify").await;
        assert_eq!(verified["intact"], true, "{verified}");
    }
}

/// Asserts that each database itself reports `version`.
pub async fn assert_serving(cluster: &Cluster, version: &str) {
    for node in NODES {
        assert_eq!(
            cluster.database_health(node).await,
            format!(r#"{{"version":"{version}"}}"#),
            "{node}"
        );
    }
}

/// Waits until every node has the CA key and a certificate that lasts as long as the CA. Format 1
/// issued certificates for 90 days, and kept the CA key on the first host only.
async fn assert_credentials_are_migrated(cluster: &Cluster) {
    for node in NODES {
        let tls = cluster.path(node).join("updater/tls");
        let is_migrated = async || {
            let credentials = Credentials::load(&tls).ok()??;
            let is_renewed = pki::expiry(&credentials.certificate_pem)?
                == pki::expiry(&credentials.authority_pem)?;
            (is_renewed && Authority::load(&tls).ok()?.len() == 1).then_some(())
        };
        let description = format!("{node} has the CA key and a renewed certificate");
        cluster.wait_for(&description, is_migrated).await;
    }
}
