//! Tests on one real Aegis node which data a plan carries, compares, names or needs consent for.
//! The cases share the node, and each starts from the state that the previous one left.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Output, Stdio};

use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::traffic::{AcknowledgedIds, Client, Model};
use super::{
    CONVERTED, EXPORT_FILE, NEW, OLD, WILL_CONVERT, assert_nothing_missing, prebuilt_server, seed,
};
use crate::data_loss::{FAILED, assert_output};
use crate::rounds::data::processes;
use crate::rounds::data::releases::{build_hook_library, with_hook};

const PLAN_FLAGS: &str = "--allow-downtime --soak 1s --drain-grace 100ms --ready-settle 0s";
const CARRIED_ALL: &str = "carried 20 secrets and the shield's settings across the restart";
const NEEDS_CONSENT: &str = "add --accept-loss vault";
/// The value that the bad release blanks.
const PRECIOUS: &str = "precious";
const UNCLAIMED_FILE: &str = "future-model.bin";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn plans_keep_what_can_be_exported_and_report_the_rest() {
    let (old, new) = (prebuilt_server(OLD), prebuilt_server(NEW));
    let mut node = Node::start(&old).await;
    // Keys and the graph get records of another shape, which `Client::read` would reject.
    let models = [
        Model::Sql,
        Model::Documents,
        Model::TimeSeries,
        Model::Vault,
    ];
    let written = seed(std::slice::from_ref(&node.client), &models).await;
    add_awkward_data(&node.client).await;
    let expected = Expected {
        written,
        shield: configure_shield(&node.client).await,
    };
    fs::write(node.path("data").join(UNCLAIMED_FILE), "records").unwrap();

    let binary = fs::read(&new.path).unwrap();
    release_that_blanks_values_is_refused(&node, &binary).await;
    good_release_needs_no_flag(&node, &binary, &expected).await;
    transit_key_needs_consent(&node, &expected).await;
    crash_is_reported_as_a_loss(&node).await;
    secrets_that_are_not_exported_need_consent(&mut node).await;
}

async fn release_that_blanks_values_is_refused(node: &Node, binary: &[u8]) {
    let files = "kv_store.json consent.json databases/shop.json";
    let hook = format!("PATH=/usr/bin:/bin; cd \"$DATA\" && sed -i s/{PRECIOUS}//g {files}");
    let refused = node.roll("blanks", &with_hook(binary, &hook)).await;
    let phrases = [
        "the restart would lose data",
        "keys: values differ",
        "consent: values differ",
        "sql: values differ",
    ];
    assert_output(&refused, FAILED, &phrases);
    for file in files.split(' ') {
        let live = fs::read_to_string(node.path("data").join(file)).unwrap();
        assert!(live.contains(PRECIOUS), "the rehearsal changed {file}");
    }
}

async fn good_release_needs_no_flag(node: &Node, binary: &[u8], expected: &Expected) {
    let unclaimed = format!("not checked, because no model claims them: {UNCLAIMED_FILE}");
    let notes = [
        CARRIED_ALL,
        WILL_CONVERT,
        "a restart forgets: streams",
        &unclaimed,
    ];
    assert_output(&node.roll("good", binary).await, 0, &notes);
    expected.assert_kept(node, "after the roll").await;
    assert_output(
        &node.run_plan("rollback").await,
        0,
        &[CARRIED_ALL, CONVERTED],
    );
    expected.assert_kept(node, "after the rollback").await;
}

async fn transit_key_needs_consent(node: &Node, expected: &Expected) {
    let key = json!({ "name": "orders" });
    node.client.post("vault/transit/keys", key).await.unwrap();
    assert_output(&node.restart("").await, FAILED, &[NEEDS_CONSENT]);
    let accepted = node.restart("--accept-loss vault").await;
    assert_output(&accepted, 0, &["accepted loss of vault", CARRIED_ALL]);
    expected.assert_kept(node, "after the restart").await;
}

async fn crash_is_reported_as_a_loss(node: &Node) {
    let is_deleted = async || !node.path(EXPORT_FILE).exists();
    wait_until(WAIT_TIMEOUT, "the export is deleted", is_deleted).await;
    assert_eq!(node.reported_loss().await, None);
    let pid = processes::database(&node.path("data")).unwrap();
    assert!(processes::signal(pid, Signal::KILL));
    let loss = wait_for(WAIT_TIMEOUT, "status reports a loss", async || {
        node.reported_loss().await
    })
    .await;
    assert!(loss.contains("vault"), "{loss}");
    assert_eq!(node.client.read(Model::Vault).await, BTreeSet::new());
    assert_output(&node.run("node acknowledge-loss n1").await, 0, &["vault"]);
    assert_eq!(node.reported_loss().await, None);
}

async fn secrets_that_are_not_exported_need_consent(node: &mut Node) {
    node.client.write(Model::Vault, 1).await.unwrap();
    node.start_daemon("carry_secrets = false").await;
    assert_output(&node.restart("").await, FAILED, &[NEEDS_CONSENT]);
    assert!(!node.path(EXPORT_FILE).exists());

    node.start_daemon("").await;
    node.client.post("vault/seal", json!({})).await.unwrap();
    // Aegis stops saving its consent records at the first one with a custom purpose.
    let consent = json!({ "subject_id": "s9", "purpose": "custom:7", "granted": true, "source": "api", "version": "1" });
    node.client
        .post("compliance/consent", consent)
        .await
        .unwrap();
    let phrases = [
        "the vault is sealed",
        "failed to save",
        "add --accept-loss consent,vault",
    ];
    assert_output(&node.restart("").await, FAILED, &phrases);
}

/// Adds records that only a comparison of values protects, and records that may differ harmlessly
/// between two starts.
async fn add_awkward_data(client: &Client) {
    let post = async |path: &str, body: Value| {
        client.post(path, body).await.expect(path);
    };
    // Aegis can change the last digit of such a float each time that it parses it.
    let mut floats =
        Vec::from_iter((1..500_i32).map(|n| f64::from(n).sin() * 10_f64.powi(n % 60 - 30)));
    floats.extend([0.1 + 0.2, 1.0 - f64::EPSILON, -0.0, 1e300, 1e-300]);
    let fields = json!({ "floats": floats, "text": PRECIOUS });
    post("kv/keys", json!({ "key": "floats", "value": fields })).await;
    post(
        "graph/nodes",
        json!({ "label": "floats", "properties": fields }),
    )
    .await;
    post("documents/collections", json!({ "name": "floats" })).await;
    post(
        "documents/collections/floats/documents",
        json!({ "id": "1", "document": fields }),
    )
    .await;
    post(
        "timeseries/metrics",
        json!({ "name": "floats", "metric_type": "gauge" }),
    )
    .await;
    for (ttl, value) in (1..=30).zip(&floats) {
        post(
            "timeseries/write",
            json!({ "metric": "floats", "tags": {}, "value": value }),
        )
        .await;
        post(
            "kv/keys",
            json!({ "key": format!("ttl-{ttl}"), "value": value, "ttl": ttl }),
        )
        .await;
    }
    let rows = (2..100_i32).map(|n| format!("({:?}, '{PRECIOUS}')", f64::from(n).ln()));
    let insert = format!(
        "INSERT INTO sales VALUES {}",
        Vec::from_iter(rows).join(", ")
    );
    for sql in ["CREATE TABLE sales (price DOUBLE, note TEXT)", &insert] {
        post("query", json!({ "sql": sql, "database": "shop" })).await;
    }
    let permissions = ["data_select", "table_list", "database_list"];
    post(
        "admin/roles",
        json!({ "name": "reporter", "description": "Reads", "permissions": permissions }),
    )
    .await;
    for subject in ["ada", "bob", "eve"] {
        for purpose in ["marketing", "analytics"] {
            let consent = json!({
                "subject_id": subject, "purpose": purpose, "granted": true, "version": PRECIOUS,
            });
            post("compliance/consent", consent).await;
        }
    }
    post("streaming/channels", json!({ "id": "events" })).await;
}

/// Changes the shield's lists and policy, and returns them.
async fn configure_shield(client: &Client) -> [Value; 4] {
    let defaults = read_shield(client).await;
    let block = json!({ "ip": "192.0.2.66", "reason": "abuse", "duration_secs": 7200 });
    client.post("shield/blocked", block).await.unwrap();
    client
        .post("shield/allowlist", json!({ "ip": "192.0.2.77" }))
        .await
        .unwrap();
    let policy = json!({ "preset": "permissive", "anomaly_detection_enabled": false });
    client
        .send(Method::PUT, "shield/policy", Some(policy))
        .await
        .unwrap();
    let settings = read_shield(client).await;
    for (setting, default) in settings.iter().zip(&defaults) {
        assert_ne!(setting, default);
    }
    settings
}

/// Returns the blocked address and its reason, the allow list and the policy.
async fn read_shield(client: &Client) -> [Value; 4] {
    let list = client.get("shield/blocked").await.unwrap();
    [
        list["blocked"][0]["ip"].clone(),
        list["blocked"][0]["reason"].clone(),
        client.get("shield/allowlist").await.unwrap(),
        client.get("shield/policy").await.unwrap(),
    ]
}

/// What the node must hold after each plan.
struct Expected {
    written: AcknowledgedIds,
    shield: [Value; 4],
}

impl Expected {
    async fn assert_kept(&self, node: &Node, phase: &str) {
        assert_nothing_missing(std::slice::from_ref(&node.client), &self.written, phase).await;
        assert_eq!(read_shield(&node.client).await, self.shield, "{phase}");
    }
}

/// A cluster of one daemon, which runs Aegis under the built-in supervisor.
struct Node {
    client: Client,
    /// The configuration, which ends in the `[database]` table.
    config: String,
    daemon: Option<Child>,
    directory: TempDir,
    _ports: [Port; 5],
}

impl Node {
    async fn start(release: &Release) -> Self {
        let directory = TempDir::new().unwrap();
        let ports: [Port; 5] = std::array::from_fn(|_| Port::lease().unwrap());
        let [database, api, members, probes, agent_check] = ports.each_ref().map(Port::address);
        let (root, port) = (directory.path().display(), ports[0].number);
        let hook_library = build_hook_library(directory.path());
        let config = format!(
            r#"[node]
name = "n1"
data_dir = "{root}/updater"
control_socket = "{root}/control.sock"
[cluster]
url_allow = ["file://{root}/"]
[listen]
api = "{api}"
members = "{members}"
probes = "{probes}"
agent_check = "{agent_check}"
[database]
address = "http://{database}"
install_path = "{root}/aegis-server"
log = "{root}/database.log"
arguments = ["--host", "127.0.0.1", "--port", "{port}", "--node-id", "n1", "--data-dir", "{root}/data"]
environment = {{ LD_PRELOAD = {hook_library:?} }}
"#
        );
        let init = format!("cluster init --config {root}/config.toml");
        let mut node = Self {
            client: Client {
                address: database,
                token: None,
                sessions: None,
            },
            config,
            daemon: None,
            directory,
            _ports: ports,
        };
        release.copy(&node.path("aegis-server")).await.unwrap();
        fs::create_dir(node.path("data")).unwrap();
        fs::write(node.path("config.toml"), &node.config).unwrap();
        let created = node.run(&init).await;
        assert!(created.status.success(), "{created:?}");
        node.start_daemon("").await;
        wait_until(WAIT_TIMEOUT, "the database responds", async || {
            node.client.get("vault/status").await.is_ok()
        })
        .await;
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts or restarts the daemon, with this line added to `[database]`.
    async fn start_daemon(&mut self, setting: &str) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().await.unwrap();
        }
        // The supervisor rereads the file, and must not find it half written.
        let (next, config) = (self.path("config.next"), self.path("config.toml"));
        fs::write(&next, format!("{}{setting}\n", self.config)).unwrap();
        fs::rename(next, &config).unwrap();
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path("daemon.log"));
        let daemon = Command::new(stage::updater())
            .args(["serve", "--config"])
            .arg(config)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.unwrap())
            .kill_on_drop(true)
            .spawn();
        self.daemon = Some(daemon.unwrap());
        wait_until(WAIT_TIMEOUT, "the daemon responds", async || {
            self.run("plan list").await.status.success()
        })
        .await;
    }

    async fn run(&self, line: &str) -> Output {
        Command::new(stage::updater())
            .env("AEGIS_UPDATES_CONTROL_SOCKET", self.path("control.sock"))
            .arg("--yes")
            .args(line.split_whitespace())
            .stdin(Stdio::null())
            .output()
            .await
            .unwrap()
    }

    /// Runs a plan to its end. It is rejected with exit code 3 until the node is reported healthy.
    async fn run_plan(&self, line: &str) -> Output {
        wait_for(WAIT_TIMEOUT * 2, line, async || {
            let output = self.run(line).await;
            if output.status.code() == Some(3) {
                println!("{}", String::from_utf8_lossy(&output.stderr));
                return None;
            }
            Some(output)
        })
        .await
    }

    async fn roll(&self, name: &str, binary: &[u8]) -> Output {
        let path = self.path(name);
        fs::write(&path, binary).unwrap();
        let release = Release::from_file(NEW, &path).unwrap();
        let source = format!(
            "--url file://{} --sha256 {}",
            path.display(),
            release.sha256
        );
        self.run_plan(&format!("roll {NEW} {source} {PLAN_FLAGS}"))
            .await
    }

    async fn restart(&self, flags: &str) -> Output {
        self.run_plan(&format!("restart {PLAN_FLAGS} {flags}"))
            .await
    }

    /// Returns the entry of `status` that reports lost data.
    async fn reported_loss(&self) -> Option<String> {
        let output = self.run("status -o json").await;
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        let mut waits = status["waits"].as_array()?.iter();
        waits
            .find(|wait| wait["code"] == "data_lost")
            .map(Value::to_string)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        kill_processes_under(self.directory.path());
        if std::thread::panicking() {
            println!(
                "{}",
                fs::read_to_string(self.path("daemon.log")).unwrap_or_default()
            );
        }
    }
}
