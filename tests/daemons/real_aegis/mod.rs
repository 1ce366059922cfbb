//! Rolls the real aegis-server from 0.2.6 to 0.3.0 and back, behind HAProxy and under writes.
//! `cargo xtask test` builds both versions once. The tests need root for nftables.

mod rehearsal_cost;
mod traffic;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use aegis_updates::base::duration::Millis;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::front::Front;
use aegis_updates_testbed::haproxy::Haproxy;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::timings::Timings;
use serde_json::json;

use self::traffic::{Client, Model, STORED_MODELS, Traffic, Written};
use crate::data_loss::{FAILED, ROLLED_BACK, assert_output};
use crate::stage::{self, HASTE, PATIENCE, typed};
use crate::support::wait::wait_for;

const OLD: &str = "0.2.6";
const NEW: &str = "0.3.0";

struct Scene {
    cluster: Cluster,
    balancer: Haproxy,
    nodes: Vec<Client>,
    new: (Release, String),
    written: Written,
}

fn server(version: &str) -> Option<Release> {
    let root = std::env::var_os("TESTED_AEGIS").filter(|_| rustix::process::geteuid().is_root());
    let Some(root) = root.filter(|_| Haproxy::is_here()) else {
        let why = "needs root, HAProxy and the builds that `cargo xtask test` makes";
        assert!(
            std::env::var("NEXTEST_PROFILE").as_deref() != Ok("ci"),
            "{why}"
        );
        println!("skipped: {why}");
        return None;
    };
    Some(
        Release::of(
            version,
            &PathBuf::from(root).join(version).join("bin/aegis-server"),
        )
        .unwrap(),
    )
}

impl Scene {
    /// Three nodes on the old version, each with 20 records in these models.
    async fn new(models: &[Model]) -> Option<Self> {
        let (old, new) = (server(OLD)?, server(NEW)?);
        let cluster = Cluster::form_with(stage::tools(Timings::DEMO), &old)
            .await
            .unwrap();
        stage::observe(&cluster).await;
        let nodes = cluster.databases().into_values();
        let nodes: Vec<_> = nodes
            .map(|address| Client {
                address,
                token: None,
            })
            .collect();
        let balancer = Haproxy::start(&cluster, Millis(200)).unwrap();
        wait_for(PATIENCE, "all are in rotation", async || {
            (balancer.in_rotation().len() == 3).then_some(())
        })
        .await;
        nodes[0]
            .post(
                "query",
                json!({ "sql": "CREATE TABLE items (id INT, text TEXT)" }),
            )
            .await
            .unwrap();
        let mut written = Written::new();
        for (node, first_id) in nodes.iter().zip([0, 100, 200]) {
            node.post("documents/collections", json!({ "name": "items" }))
                .await
                .unwrap();
            node.post(
                "timeseries/metrics",
                json!({ "name": "items", "metric_type": "gauge" }),
            )
            .await
            .unwrap();
            for (model, id) in models
                .iter()
                .flat_map(|model| (first_id..first_id + 20).map(|id| (*model, id)))
            {
                node.write(model, id).await.unwrap();
                written.entry(model).or_default().insert(id);
            }
        }
        let new = cluster.serve(&new).await.unwrap();
        Some(Self {
            cluster,
            balancer,
            nodes,
            new,
            written,
        })
    }

    fn traffic(&self, models: &[Model], first_id: u64) -> Traffic {
        let address = self.balancer.address().to_string();
        Traffic::start(
            Client {
                address,
                token: None,
            },
            models,
            first_id,
        )
    }

    fn roll_arguments(&self) -> Vec<&str> {
        let (release, url) = &self.new;
        [
            &[
                "--yes",
                "roll",
                NEW,
                "--url",
                url,
                "--sha256",
                &release.sha256,
            ],
            &HASTE[..],
        ]
        .concat()
    }

    async fn roll(&self, flags: &[&str]) -> Output {
        typed(
            &self.cluster,
            "n1",
            &[&self.roll_arguments(), flags].concat(),
        )
        .await
    }

    async fn roll_back(&self, flags: &[&str]) -> Output {
        typed(
            &self.cluster,
            "n1",
            &[&["--yes", "rollback"], flags].concat(),
        )
        .await
    }

    /// SQL rows must be on every node, and every other record on some node.
    async fn assert_nothing_missing(&self, stage: &str) {
        for (model, ids) in self
            .written
            .iter()
            .filter(|(model, _)| **model != Model::Vault)
        {
            let mut held = Vec::new();
            for node in &self.nodes {
                held.push(node.read(*model).await);
            }
            let counts: Vec<_> = held.iter().map(BTreeSet::len).collect();
            println!(
                "{stage}: {model:?}: {} required, nodes hold {counts:?}",
                ids.len()
            );
            if *model != Model::Sql {
                held = vec![held.into_iter().flatten().collect()];
            }
            for held in held {
                let missing: Vec<_> = ids.difference(&held).collect();
                assert!(missing.is_empty(), "{stage}: {model:?} lacks {missing:?}");
            }
        }
    }

    /// Kills and restarts the daemon of the first host on which `file` exists.
    async fn kill_daemon_at(&mut self, file: &str) {
        let has_file = |directory: &Path| directory.join(file).exists();
        let waiting = async {
            loop {
                if let Some(host) = self
                    .cluster
                    .hosts
                    .iter()
                    .find(|host| has_file(&host.directory))
                {
                    return host.name.clone();
                }
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let name = tokio::time::timeout(PATIENCE, waiting).await.expect(file);
        self.cluster.host_mut(&name).unwrap().kill().await.unwrap();
        println!("killed the daemon of {name} at {file}");
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.cluster.start_daemon(&name).unwrap();
        self.cluster.answers(&name).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn roll_and_rollback_lose_only_what_was_accepted() {
    let seeded = [
        Model::Keys,
        Model::Documents,
        Model::TimeSeries,
        Model::Graph,
        Model::Vault,
    ];
    let Some(mut scene) = Scene::new(&seeded).await else {
        return;
    };
    let traffic = scene.traffic(&[&STORED_MODELS[..], &[Model::Vault]].concat(), 1000);
    assert_output(
        &scene.roll(&[]).await,
        FAILED,
        &[
            "would lose data (vault:",
            "add --accept-loss vault",
            "streams",
        ],
    );
    traffic.finish(&mut scene.written).await;
    let documents_before_roll = scene.written[&Model::Documents].clone();

    let traffic = scene.traffic(&STORED_MODELS, 2000);
    let rolled = scene.roll(&["--accept-loss", "vault"]).await;
    traffic.finish(&mut scene.written).await;
    scene.assert_nothing_missing("after the roll").await;
    assert_output(
        &rolled,
        0,
        &[
            "accepted loss of vault",
            "a rollback would lose",
            "stored and replayed",
        ],
    );

    let traffic = scene.traffic(&STORED_MODELS, 3000);
    assert_output(
        &scene.roll_back(&[]).await,
        FAILED,
        &[
            "changes to documents since the roll",
            "add --accept-loss documents",
        ],
    );
    let rolled_back = scene.roll_back(&["--accept-loss", "documents"]).await;
    traffic.finish(&mut scene.written).await;
    scene
        .written
        .insert(Model::Documents, documents_before_roll);
    scene.assert_nothing_missing("after the rollback").await;
    assert_output(&rolled_back, 0, &["restored documents", "on 0.2.6"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_without_secrets_needs_no_flag_even_if_daemons_are_killed() {
    let Some(mut scene) = Scene::new(&[Model::Documents]).await else {
        return;
    };
    let traffic = scene.traffic(&[Model::Sql, Model::Keys], 1000);
    assert_output(&scene.roll(&["--detach"]).await, 0, &[]);
    scene
        .kill_daemon_at("database-data/.aegis-updates-copies/scratch")
        .await;
    // The start lock exists from the swap until the start.
    scene
        .kill_daemon_at("database.locked-by-aegis-updates")
        .await;
    scene
        .kill_daemon_at("updater/data-checks/writes/release")
        .await;
    assert_output(
        &typed(&scene.cluster, "n1", &["watch", "p-1"]).await,
        0,
        &["stored and replayed"],
    );
    let rolled_back = scene.roll_back(&[]).await;
    traffic.finish(&mut scene.written).await;
    scene
        .assert_nothing_missing("after roll and rollback")
        .await;
    assert_output(&rolled_back, 0, &["restored documents", "on 0.2.6"]);
    for host in &scene.cluster.hosts {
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
    let Some(mut scene) = Scene::new(&[Model::Documents]).await else {
        return;
    };
    let recipe = Recipe::faulty(NEW, "crash-at-start");
    scene.new = scene.cluster.publish(&recipe, "crashing").await.unwrap();
    let traffic = scene.traffic(&STORED_MODELS, 1000);
    let failed = scene.roll(&["--skip-rehearsal"]).await;
    traffic.finish(&mut scene.written).await;
    scene
        .assert_nothing_missing("after the automatic rollback")
        .await;
    assert_output(&failed, ROLLED_BACK, &["stored and replayed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_with_users_is_checked_and_needs_no_listener() {
    let Some(mut scene) = Scene::new(&[Model::Keys, Model::Documents]).await else {
        return;
    };
    let (user, password) = ("admin", "Correct-Horse-9-Battery");
    let credentials = scene.cluster.directory().join("credentials");
    fs::write(&credentials, format!("{user}\n{password}\n")).unwrap();
    let lines = format!(
        "credentials_file = {credentials:?}\n[database.environment]\nAEGIS_ADMIN_USERNAME = {user:?}\nAEGIS_ADMIN_PASSWORD = {password:?}"
    );
    stage::configure(&mut scene.cluster, "[database.environment]", |_| {
        lines.clone()
    })
    .await;
    let restart = [&["--yes", "restart"], &HASTE[..]].concat();
    assert_output(&typed(&scene.cluster, "n1", &restart).await, 0, &[]);

    assert_output(
        &scene.roll(&[]).await,
        0,
        &["replicates nothing", "a rollback would lose"],
    );
    assert_output(&scene.roll_back(&[]).await, 0, &["restored documents"]);
    for node in &mut scene.nodes {
        let session = node
            .post(
                "auth/login",
                json!({ "username": user, "password": password }),
            )
            .await;
        node.token = session.unwrap()["token"].as_str().map(str::to_owned);
    }
    scene.assert_nothing_missing("with users").await;
}
