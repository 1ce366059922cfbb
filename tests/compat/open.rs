//! Starts the current build on every scene of a fixture, checks its contents, and finishes the plan
//! that was active.

use std::thread;

use aegis_updates_model::base::version;
use aegis_updates_raft::pki::{self, Authority, Credentials};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::runtime;

use crate::cluster::{Cluster, NODES, SPARE};
use crate::fixture::{Fixture, JOURNAL, Manifest, SPARE_PLAN, SPARE_SCOPE, Scene};
use crate::scenario::{self, NEW_VERSION, OLD_VERSION};
use crate::store::{Rows, Store};
use crate::{backup, responses, stored_fields};

/// The scenes mostly wait for their plans, so each runs in its own thread.
pub fn check(fixture: &Fixture) {
    thread::scope(|scope| {
        for scene in Scene::ALL {
            let run = move || {
                let runtime = runtime::Builder::new_current_thread().enable_all().build();
                runtime.unwrap().block_on(async {
                    check_scene(fixture, scene).await;
                    if scene == Scene::InProgress && fixture.format >= 2 {
                        backup::check(fixture).await;
                    }
                });
            };
            let thread = thread::Builder::new().name(scene.name().to_owned());
            thread.spawn_scoped(scope, run).unwrap();
        }
    });
}

async fn check_scene(fixture: &Fixture, scene: Scene) {
    let (mut cluster, manifest) = fixture.unpack(scene).await;
    let journal = common_journal(&cluster);
    stored_fields::assert_kept(fixture, &cluster);
    cluster.start_all().await;
    wait_for_checkpoint(&cluster).await;
    assert_members_agree(&cluster).await;
    assert_contents(fixture, &cluster, &manifest, scene).await;
    match scene {
        Scene::InProgress => complete(&cluster, &manifest).await,
        Scene::Paused => resume(fixture, &cluster, &manifest).await,
        Scene::RollingBack => roll_back(fixture, &mut cluster, &manifest).await,
    }
    assert_members_agree(&cluster).await;
    assert_journal_starts_with(&mut cluster, &journal).await;
}

/// Members serve reads before the checkpoint, while their digests still differ. The first journal
/// record of the new term follows it.
async fn wait_for_checkpoint(cluster: &Cluster) {
    let is_term_open = async || {
        let response = cluster.try_get("db1", "/cluster").await?;
        let journal = cluster
            .try_get("db1", "/journal?order=newest&limit=1")
            .await?;
        (journal["records"][0]["term"].as_u64()? == response["term"].as_u64()?).then_some(())
    };
    cluster
        .wait_for("the leader has opened its term", is_term_open)
        .await;
}

/// The members agree, so one of them stands for all.
async fn assert_contents(fixture: &Fixture, cluster: &Cluster, manifest: &Manifest, scene: Scene) {
    let version = cluster.get("db1", "/cluster").await["version"].take();
    assert_eq!(version, version::Cluster::CURRENT.0);
    responses::assert_kept(cluster, "db1", manifest, scene).await;
    assert_settings_apply(fixture, cluster).await;
    if fixture.format >= 2 {
        assert_cache_floors_hold(cluster).await;
    }
}

async fn complete(cluster: &Cluster, manifest: &Manifest) {
    assert_plan_ends(cluster, manifest, "Completed").await;
    assert_serving(cluster, NEW_VERSION).await;
}

async fn resume(fixture: &Fixture, cluster: &Cluster, manifest: &Manifest) {
    let resume = format!("plan resume {} --forward --yes", manifest.open_plan);
    cluster.run("db1", &resume).await;
    complete(cluster, manifest).await;
    if fixture.format == 1 {
        assert_credentials_are_migrated(cluster).await;
        let rollback = format!("rollback {} --yes", manifest.open_plan);
        cluster.run("db1", &rollback).await;
        assert_serving(cluster, OLD_VERSION).await;
    }
}

async fn roll_back(fixture: &Fixture, cluster: &mut Cluster, manifest: &Manifest) {
    assert_plan_ends(cluster, manifest, "RolledBack").await;
    assert_serving(cluster, OLD_VERSION).await;
    // A backup needs a state snapshot, for which the members sign a digest of their state.
    scenario::save_output(cluster, "new.jsonl", "cluster backup").await;
    cluster.run("db1", "journal verify new.jsonl").await;
    if fixture.version >= 4 {
        join_and_roll_back_spare(fixture, cluster).await;
    }
}

/// Fails if the plan pauses. An upgrade must not count as a loss of quorum.
async fn assert_plan_ends(cluster: &Cluster, manifest: &Manifest, status: &str) {
    let has_stopped =
        |plan: &Value| plan["status"] != "InProgress" && plan["status"] != "RollingBack";
    let plan = cluster
        .wait_for_plan(&manifest.open_plan, has_stopped)
        .await;
    assert_eq!(plan["status"], status, "{plan:#}");
}

/// Joins the removed node as a new member with an empty store. Asserts that it gets its label, its
/// rollback target and its scope back.
async fn join_and_roll_back_spare(fixture: &Fixture, cluster: &mut Cluster) {
    scenario::join(cluster, SPARE).await;
    assert_members_agree(cluster).await;
    let nodes = cluster.get("db1", "/nodes").await.to_string();
    assert!(nodes.contains("role=spare"), "{nodes}");
    cluster
        .wait_for_plan(SPARE_PLAN, |plan| scenario::has_node(plan, SPARE))
        .await;
    cluster
        .run("db1", &format!("rollback {SPARE_PLAN} --yes"))
        .await;
    assert!(cluster.database_health(SPARE).await.contains(OLD_VERSION));
    if fixture.version >= 6 {
        assert!(nodes.contains("rack=inherited"), "{nodes}");
        let response = cluster.get("db1", "/scopes").await;
        let mut scopes = response["scopes"].as_array().unwrap().iter();
        let scope = scopes.find(|it| it["name"] == SPARE_SCOPE).unwrap();
        assert_eq!(scope["nodes"], json!([SPARE, "db2", "db3"]));
    }
}

/// Asserts that the recorded tokens and policies are in effect.
pub async fn assert_settings_apply(fixture: &Fixture, cluster: &Cluster) {
    let list = |token: &str| format!("plan list {}", scenario::with_token(token));
    cluster.run("db1", &list("viewer")).await;
    let revoked = cluster.try_run("db1", &list("revoked")).await;
    // Exit code 4 means that the token was not accepted.
    assert_eq!(revoked.status.code(), Some(4), "{revoked:?}");
    if fixture.version >= 3 {
        let policies = cluster.get("db1", "/policies/activation/cluster").await;
        assert_eq!(policies["discovery"]["interval"], "7m", "{policies}");
        assert_eq!(policies["sharing"]["enabled"], false, "{policies}");
    }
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

/// Asserts that every member has the same state digest at the same log index, and the same intact
/// journal.
async fn assert_members_agree(cluster: &Cluster) {
    let at_same_index = async || {
        let path = "/cluster?consistency=local&digest=true";
        let states = get_from_all(cluster, path, "state").await?;
        let is_level = states.iter().all(|it| it["index"] == states[0]["index"]);
        is_level.then_some(states)
    };
    let states = cluster
        .wait_for("all members are at one index", at_same_index)
        .await;
    assert!(states[0]["digest"].is_string());
    assert!(states.iter().all(|it| *it == states[0]), "{states:#?}");

    let have_same_journal = async || {
        let journals = get_from_all(cluster, JOURNAL, "records").await?;
        journals.iter().all(|it| *it == journals[0]).then_some(())
    };
    cluster
        .wait_for("all journals are equal", have_same_journal)
        .await;
    let is_intact = async || get_from_all(cluster, "/journal/verify", "intact").await;
    let intact = cluster
        .wait_for("all journals are verified", is_intact)
        .await;
    assert!(intact.iter().all(|it| *it == true), "{intact:?}");
}

/// Returns one field of each running member's response.
async fn get_from_all(cluster: &Cluster, path: &str, field: &str) -> Option<Vec<Value>> {
    let requests = cluster
        .running()
        .into_iter()
        .map(|node| cluster.try_get(node, path));
    let responses = join_all(requests).await.into_iter();
    responses
        .map(|response| response?.get_mut(field).map(Value::take))
        .collect()
}

/// Returns the journal rows that all members have. A later row belongs to an entry that the new
/// leader may apply again, with this build's facts.
fn common_journal(cluster: &Cluster) -> Rows {
    let journals = NODES.map(|node| Store::read(cluster, node).journal);
    journals.into_iter().min_by_key(Rows::len).unwrap()
}

/// Stops the daemons, and asserts that the checkpoint has left the rows unchanged on every member.
async fn assert_journal_starts_with(cluster: &mut Cluster, recorded: &Rows) {
    let members = cluster.running();
    cluster.stop_all().await;
    for node in members {
        let journal = Store::read(cluster, node).journal;
        let start = journal.iter().take(recorded.len());
        assert!(start.eq(recorded), "the journal of {node} has changed");
    }
}

/// Asserts that each database itself reports `version`.
async fn assert_serving(cluster: &Cluster, version: &str) {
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
