//! A node that runs the stand-in. A release is named by its version and its faults, such as
//! `0.6.0 empties-models`. Only `0.3.0` is the real server.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::profile_directory;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::data_loss::assert_output;
use crate::real_aegis::node::{Node, PLAN_FLAGS};
use crate::real_aegis::traffic::Model;
use crate::real_aegis::{NEW, prebuilt_server};
use crate::rounds::data::processes;
use crate::rounds::harness::hosts::run_tool;

const BUILD_SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/e2e/real_aegis/stand_in/server/build.py"
);

/// Lets a server without users respond.
pub const OPEN: (&str, &str) = ("AEGIS_OPEN_BOOTSTRAP", "true");
pub const PASSWORD: &str = "Correct-horse-42";
pub const ADMIN: [(&str, &str); 2] = [
    ("AEGIS_ADMIN_USERNAME", "admin"),
    ("AEGIS_ADMIN_PASSWORD", PASSWORD),
];

pub struct StandIn {
    pub node: Node,
}

fn build(release: &str, directory: &TempDir) -> Release {
    let real = prebuilt_server(NEW);
    let path = directory.path().join("stand-in");
    if release == NEW {
        std::fs::copy(&real.path, &path).unwrap();
        return Release::from_file(NEW, &path).unwrap();
    }
    let shield = profile_directory().join("examples/shield");
    assert!(shield.exists(), "run `cargo build --examples` first");
    let [output, backend, shield] = [&path, &real.path, &shield].map(|it| it.to_str().unwrap());
    let words = Vec::from_iter(release.split(' '));
    run_tool(
        "python3",
        &[&[BUILD_SCRIPT, output, backend, shield], &words[..]].concat(),
    );
    Release::from_file(words[0], &path).unwrap()
}

impl StandIn {
    pub async fn start(release: &str, environment: &[(&str, &str)]) -> Self {
        let directory = TempDir::new().unwrap();
        let release = build(release, &directory);
        Self {
            node: Node::start_with("127.0.0.1", &release, environment).await,
        }
    }

    /// Runs `roll` or `plan preview` with a new build, so that no earlier quarantine applies.
    pub async fn run_with_release(&self, command: &str, release: &str, flags: &str) -> Output {
        let directory = TempDir::new_in(self.node.path("")).unwrap();
        let built = build(release, &directory);
        let (version, path, digest) = (&built.version, built.path.display(), &built.sha256);
        let line = format!("{command} {version} --url file://{path} --sha256 {digest} {flags}");
        self.node.run_plan(&line).await
    }

    /// Rolls a release. Versions before 0.4.0 cannot read the files that later ones compress, so this
    /// resumes a plan that pauses for that.
    pub async fn try_roll(&self, release: &str, flags: &str) -> Output {
        let flags = format!("{PLAN_FLAGS} {flags}");
        let mut rolled = self.run_with_release("roll", release, &flags).await;
        let plans = self.node.run_json("plan list").await;
        let plan = &plans["plans"][0];
        if plan["paused_for"] == json!(["rollback_loss"]) {
            let running = plan["nodes"][0]["version"].as_str().unwrap();
            assert!(running.starts_with("0.3."), "{rolled:?}");
            let resumed = self.node.run("plan resume").await;
            rolled.status = resumed.status;
            rolled.stdout.extend(resumed.stdout);
            rolled.stderr.extend(resumed.stderr);
        }
        rolled
    }

    /// Rolls a release that must pass without consent.
    pub async fn roll(&self, release: &str) {
        assert_output(&self.try_roll(release, "").await, 0, &[]);
        self.assert_serves(release.split(' ').next().unwrap()).await;
    }

    /// Rolls back, and asserts the exit code and the version that serves afterwards.
    pub async fn roll_back(&self, flags: &str, code: i32, phrases: &[&str], version: &str) {
        let output = self.node.run_plan(&format!("rollback {flags}")).await;
        assert_output(&output, code, phrases);
        self.assert_serves(version).await;
    }

    /// Returns the node's version if it is in rotation.
    pub async fn serving_version(&self) -> Option<Value> {
        let shown = self.node.run_json("node show n1").await;
        (shown["node"]["ready"] == true).then(|| shown["node"]["version"].clone())
    }

    pub async fn assert_serves(&self, version: &str) {
        wait_until(WAIT_TIMEOUT, &format!("{version} serves"), async || {
            self.serving_version().await == Some(version.into())
        })
        .await;
        assert_eq!(self.node.reported_loss().await, None);
    }

    pub fn pid(&self) -> i32 {
        processes::database(&self.node.path("data")).expect("the database is not running")
    }

    pub fn write_credentials(&self, password: &str) {
        let next = self.node.path("login.next");
        fs::write(&next, format!("admin\n{password}\n")).unwrap();
        fs::set_permissions(&next, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(next, self.node.path("login")).unwrap();
    }

    pub async fn configure_daemon_login(&mut self) {
        self.write_credentials(PASSWORD);
        let setting = format!("credentials_file = {:?}", self.node.path("login"));
        self.node.start_daemon(&setting).await;
    }

    pub async fn log_in(&mut self, password: &str) {
        let login = json!({ "username": "admin", "password": password });
        let session = self.post("auth/login", login).await;
        self.node.client.token = session["token"].as_str().map(str::to_owned);
    }

    pub async fn get(&self, path: &str) -> Value {
        self.node.client.get(path).await.expect(path)
    }

    pub async fn post(&self, path: &str, body: Value) -> Value {
        self.node.client.post(path, body).await.expect(path)
    }

    /// Makes the server save every model now, which it does before a backup.
    pub async fn save(&self) {
        self.post("admin/backup", json!({ "encrypt": false })).await;
    }

    /// Adds records to a collection of a model that 0.3.0 does not have.
    pub async fn fill(&self, collection: &str, count: u64) {
        self.post(&format!("{collection}/fill"), json!({ "count": count }))
            .await;
    }

    pub async fn write(&self, model: Model, ids: Range<u64>) {
        for id in ids {
            self.node.client.write(model, id).await.unwrap();
        }
    }

    pub async fn assert_holds(&self, model: Model, ids: Range<u64>) {
        assert_eq!(self.node.client.read(model).await, ids.collect());
    }

    pub async fn write_expiring_keys(&self, ids: Range<u64>) {
        for id in ids {
            let key = json!({ "key": format!("cart-{id}"), "value": "a cart", "ttl": 86_400 });
            self.post("kv/keys", key).await;
        }
    }

    pub async fn sql(&self, database: &str, sql: &str) -> Value {
        self.post("query", json!({ "database": database, "sql": sql }))
            .await
    }

    /// Creates a table of 30 rows, which is enough for 0.4.0 to compress its file.
    pub async fn create_orders(&self, database: &str) {
        let rows = Vec::from_iter((0..30).map(|id| format!("({id})"))).join(", ");
        let sql = format!("CREATE TABLE orders (id INT); INSERT INTO orders VALUES {rows}");
        self.sql(database, &sql).await;
    }

    pub async fn count_orders(&self, database: &str) -> usize {
        let result = self.sql(database, "SELECT id FROM orders").await;
        result["data"]["rows"].as_array().unwrap().len()
    }

    pub fn assert_compressed(&self, file: &str) {
        let stored = fs::read(self.node.path("data").join(file)).unwrap();
        assert!(stored.starts_with(b"NCZL"), "{file} is not compressed");
    }
}
