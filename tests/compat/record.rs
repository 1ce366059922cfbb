//! Records a compatibility fixture: an archive of the data that a released build writes for a
//! three-node cluster. `cargo xtask fixture COMMIT` runs this.
//!
//! The data is saved three times, once for each `Scene`: while a plan is in progress, paused and
//! rolling back.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Map, Value, json};

use crate::cluster::{Cluster, NODES};
use crate::fixture::{self, Manifest, Scene};
use crate::scenario;

/// Files that are left out, because they are not stored data or are specific to the machine that
/// recorded them.
const EXCLUDED: [&str; 7] = [
    "*.sock",
    "LOG*",
    "daemon.log",
    "database.log",
    "config.toml",
    "fail-point*",
    "stripped",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask fixture COMMIT"]
async fn record_fixture() {
    let [commit, program] = ["RELEASED_COMMIT", "RELEASED_BUILD"]
        .map(|name| std::env::var(name).expect("run `cargo xtask fixture COMMIT`"));
    let output = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(program).await;
    // Build a Raft snapshot every 100 entries, so that the fixture contains one.
    cluster
        .environment
        .push(("AEGIS_UPDATES_IMAGE_EVERY", "100".to_owned()));
    scenario::form(&mut cluster).await;
    scenario::add_history(&cluster).await;
    scenario::add_token_kinds(&cluster).await;
    scenario::add_replaced_node(&mut cluster).await;
    scenario::add_kept_wait(&cluster).await;
    scenario::add_rotation_and_hold(&cluster).await;
    scenario::add_policies(&cluster).await;
    scenario::add_scope_and_cache_floors(&cluster).await;
    scenario::require_signatures(&cluster).await;
    scenario::save_output(&cluster, "backup.jsonl", "cluster backup").await;
    scenario::save_output(&cluster, "journal.jsonl", "journal export").await;

    let plan = scenario::start_roll(&cluster).await;
    save(&mut cluster, &plan, output.path(), Scene::InProgress).await;

    cluster.run("db1", &format!("plan pause {plan}")).await;
    let is_paused_and_idle =
        |plan: &Value| plan["status"] == "Paused" && !scenario::has_node(plan, "Updating");
    cluster.wait_for_plan(&plan, is_paused_and_idle).await;
    save(&mut cluster, &plan, output.path(), Scene::Paused).await;

    let rollback = format!("plan resume {plan} --rollback --yes --detach");
    cluster.run("db1", &rollback).await;
    let is_rolling_back =
        |plan: &Value| plan["status"] == "RollingBack" && scenario::has_node(plan, "Draining");
    cluster.wait_for_plan(&plan, is_rolling_back).await;
    save(&mut cluster, &plan, output.path(), Scene::RollingBack).await;

    let archive = fixture::archive(&commit);
    let mut tar = Command::new("tar");
    tar.args([
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "-I",
        "zstd -19 --long=26",
        "-cf",
    ]);
    run(tar.arg(&archive).arg("-C").arg(output.path()).arg("."));
    println!("recorded {}", archive.display());
}

/// Saves one scene: records the API's responses, stops the daemons, copies the cluster's files, and
/// starts the daemons again.
async fn save(cluster: &mut Cluster, plan: &str, output: &Path, scene: Scene) {
    let mut responses = Map::new();
    for path in fixture::COMPARED_ROUTES {
        responses.insert(path.to_owned(), cluster.get("db1", path).await);
    }
    if scene == Scene::Paused {
        leave_an_entry_unapplied(cluster).await;
    }
    cluster.stop_all().await;

    let directory = output.join(scene.name());
    fs::create_dir(&directory).unwrap();
    let copy = format!(
        "tar -c {} . | tar -x -C \"$0\"",
        EXCLUDED
            .map(|pattern| format!("--exclude='{pattern}'"))
            .join(" ")
    );
    run(Command::new("bash")
        .args(["-o", "pipefail", "-c", &copy])
        .arg(&directory)
        .current_dir(cluster.path("")));
    let manifest = Manifest {
        recorded_at: fixture::unix_time(),
        open_plan: plan.to_owned(),
        responses,
    };
    fs::write(
        directory.join(fixture::MANIFEST),
        json!(manifest).to_string(),
    )
    .unwrap();
    cluster.start_all().await;
}

/// Cancels the pending plan, and kills both followers after they append that entry and before they
/// apply it. The build that opens the fixture must then apply the entry with the same result as the
/// released leader did.
async fn leave_an_entry_unapplied(cluster: &Cluster) {
    let leader = cluster.get("db1", "/cluster").await["leader"].take();
    let leader = leader.as_str().unwrap();
    let followers = || NODES.into_iter().filter(|node| *node != leader);
    // This fail point makes a daemon kill itself just before it stores applied state.
    for node in followers() {
        fs::write(cluster.path(node).join("fail-point"), "state.before").unwrap();
    }
    let cancel = format!("plan cancel {} --yes --detach", fixture::PENDING_PLAN);
    cluster.try_run(leader, &cancel).await;
    let were_killed = async || {
        let reached = |node| cluster.path(node).join("fail-point.reached").exists();
        followers().all(reached).then_some(())
    };
    cluster
        .wait_for("both followers are killed", were_killed)
        .await;
    let plan = format!("/plans/{}?consistency=local", fixture::PENDING_PLAN);
    assert_eq!(
        cluster.get(leader, &plan).await["plan"]["status"],
        "Cancelled"
    );
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}
