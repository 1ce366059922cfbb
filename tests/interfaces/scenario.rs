//! Runs the real CLI and daemon through an update, a cancellation and a rollback on one node. It
//! records the JSON fields, exit codes, metrics and notifications that appear as manifests, which
//! are compared between releases.

use std::io::Read as _;
use std::net::TcpStream;
use std::process::Command;

use serde_json::Value;

use crate::host::{Host, documents};
use crate::manifest::Manifest;
use crate::openapi::elements;
use crate::status_words;

/// Read-only commands that print an API response. Their top-level fields identify the response
/// type. The manifest `http.txt` covers its nested fields.
const READ_COMMANDS: [&str; 15] = [
    "cluster members",
    "cluster show",
    "journal list",
    "journal verify",
    "node label",
    "node list",
    "node logs db1",
    "node show db1",
    "plan list",
    "scope list",
    "snapshot list",
    "token list",
    "token whoami",
    "upgrade status",
    "version",
];

/// The host under test and the manifests collected so far.
struct Scenario {
    host: Host,
    output: Manifest,
    exit_codes: Manifest,
    metrics: Manifest,
}

/// Runs the whole scenario and returns each manifest with its name.
pub fn observe() -> Vec<(&'static str, Manifest)> {
    let mut scenario = Scenario {
        host: Host::new("db1"),
        output: Manifest::default(),
        exit_codes: Manifest::default(),
        metrics: Manifest::default(),
    };
    scenario.run_without_daemon();
    let init_output = scenario.host.start();
    add_fields(&mut scenario.output, "cluster init", &init_output, 0);
    scenario.authenticate(init_output["token"].as_str().unwrap());
    let status_words = status_words::observe(&scenario.host);
    let completed_plan = scenario.update();
    let release = scenario.host.release("1.2.0");
    scenario.cancel(&release, &completed_plan);
    scenario.roll_back(&release);
    scenario.read_everything(&completed_plan);
    scenario.join();
    vec![
        ("output", scenario.output),
        ("exit_codes", scenario.exit_codes),
        ("metrics", scenario.metrics),
        ("status", status_words),
    ]
}

impl Scenario {
    /// Records the exit codes of commands that run before any daemon has started.
    fn run_without_daemon(&mut self) {
        self.record_exit("--version", "--version");
        self.record_exit("--help-all", "--help-all");
        self.record_exit("daemon is not running", "node list --timeout 100ms");
        self.record_exit("valid configuration", "config check --config config.toml");
        self.record_exit(
            "missing configuration",
            "config check --config missing.toml",
        );
        self.record_exit("serve without a cluster", "serve --config config.toml");
        self.record_exit("malformed value", "status --timeout soon");
        let mut check = self.host.command("config check --config config.toml");
        check.env("AEGIS_UPDATES_CLUSTER__MAX_VOTERS", "2");
        self.record_exit_of("invalid configuration from the environment", check);
    }

    /// Records how the CLI handles a saved context, a wrong token and token creation.
    fn authenticate(&mut self, token: &str) {
        let address = self.host.api.address();
        let context = format!(
            r#"current = "test"
            contexts.test = {{ endpoints = ["https://{address}"], token_file = "token", ca_file = "api.pem" }}"#
        );
        self.host.write("aegis-updates/cli.toml", &context);
        self.host.write("token", token);
        self.record_exit("context in cli.toml", "token whoami");
        let mut whoami = self.host.command("token whoami");
        whoami.env("AEGIS_UPDATES_TOKEN", "wrong");
        self.record_exit_of("wrong token in the environment", whoami);
        std::fs::remove_file(self.host.path("aegis-updates/cli.toml")).unwrap();
        self.record_exit(
            "approver token without a key",
            "token create --role approver",
        );
        self.record_json("token create", "token create --role viewer", 0);
    }

    /// Updates the node to 1.1.0 and returns the ID of the completed plan.
    fn update(&mut self) -> String {
        let release = self.host.release("1.1.0") + " --soak 10ms";
        self.record_json("plan preview", &format!("plan preview {release}"), 0);
        self.record_exit("not confirmed", &format!("roll {release}"));
        let id = plan_id(&self.record_json("plan create", &format!("plan create {release}"), 1));
        self.record_json("status", "status", 1);
        self.record_json("explain", "explain", 1);
        self.record_json("explain PLAN", &format!("explain {id}"), 0);
        self.record_exit(
            "plan completed",
            &format!("plan execute {id} --watch --timeout 60s"),
        );
        id
    }

    /// Creates a plan, compares it with `other_plan` and cancels it.
    fn cancel(&mut self, release: &str, other_plan: &str) {
        // A maintenance window twelve hours from now keeps the plan waiting.
        let hour = (jiff::Timestamp::now().as_second() / 3_600 + 12) % 24;
        let mut create = self
            .host
            .command(&format!("plan create {release} -o json --window"));
        let created = create.arg(format!("daily {hour:02}:00-{hour:02}:59"));
        let id = plan_id(&documents(&created.output().unwrap().stdout).pop().unwrap());
        self.record_json("plan execute", &format!("plan execute {id}"), 0);
        self.host.wait_until("the window blocks the plan", || {
            let explanation = self.host.json(&format!("explain {id}"));
            elements(&explanation["waits"]).any(|wait| wait["code"] == "gate_window")
        });
        self.record_metrics();
        self.record_json("plan diff", &format!("plan diff {id} {other_plan}"), 1);
        self.record_json(
            "plan cancel",
            &format!("plan cancel {id} --yes --timeout 60s"),
            0,
        );
        self.record_exit("plan cancelled", &format!("watch {id} --timeout 60s"));
    }

    /// Starts an update and rolls it back during its soak, the observation period after the
    /// restart.
    fn roll_back(&mut self, release: &str) {
        let roll = format!("roll {release} --soak 1h --detach --yes");
        let id = plan_id(&self.record_json("roll --detach", &roll, 0));
        self.host.wait_until("the node is soaking", || {
            self.host.json(&format!("plan show {id}"))["plan"]["nodes"][0]["step"] == "Soaking"
        });
        self.record_metrics();
        self.record_exit("plan still running", &format!("watch {id} --timeout 100ms"));
        self.record_json("rollback", &format!("rollback {id} --yes --timeout 60s"), 0);
        self.record_exit("plan rolled back", &format!("watch {id} --timeout 60s"));
        self.record_metrics();
    }

    /// Records the output of the read-only commands and endpoints. `id` is a completed plan.
    fn read_everything(&mut self, id: &str) {
        for command in READ_COMMANDS {
            self.record_json(command, command, 0);
        }
        self.record_json("status", "status", 1);
        self.record_json("status --verbose", "status --verbose", 1);
        self.record_json("journal export", "journal export", 0);
        for command in ["plan show", "watch"] {
            self.record_json(command, &format!("{command} {id}"), 0);
        }
        self.record_exit("unknown plan", "plan show p-99");
        self.record_exit("noun without list", "journal");
        // Each record of the journal holds one event, called a fact.
        for record in elements(&self.host.json("journal list --limit 1000")["records"]) {
            let key = format!("journal fact {}", record["fact"]["fact"].as_str().unwrap());
            add_fields(&mut self.output, &key, &record["fact"], 0);
        }
        let path = format!("/api/v1/updates/plans/{id}/events");
        for line in self.host.request("GET", &path, "").1.lines() {
            let data = line.strip_prefix("data: ").unwrap_or_default();
            for event in documents(data.as_bytes()) {
                add_fields(&mut self.output, "server-sent event", &event, 0);
            }
        }
        self.record_listeners();
        self.record_notifications();
    }

    /// Records the paths of the probe listener and the reply to HAProxy's agent check.
    fn record_listeners(&mut self) {
        self.host
            .wait_until("the node is ready", || self.host.probe("/ready").0 == 200);
        for path in ["/healthz", "/metrics", "/ready", "/readyz"] {
            if self.host.probe(path).0 == 200 {
                self.output.item(&format!("probe listener GET {path}"));
            }
        }
        let mut reply = String::new();
        let mut stream = TcpStream::connect(self.host.agent_check.socket()).unwrap();
        stream.read_to_string(&mut reply).unwrap();
        self.output.item(&format!("agent check {}", reply.trim()));
    }

    /// Records the fields of the notifications.
    fn record_notifications(&mut self) {
        let received = || self.host.read("notifications");
        self.host.wait_until("a notification arrives", || {
            received().contains("plan_completed")
        });
        for message in documents(received().as_bytes()) {
            add_fields(&mut self.output, "notification", &message, 0);
        }
    }

    fn join(&mut self) {
        self.record_json("cluster join-token", "cluster join-token", 0);
        let joined = Host::new("db2").join(&self.host);
        add_fields(&mut self.output, "cluster join", &joined, 0);
    }

    /// Runs a command, records its JSON fields under `key` down to `depth` nested levels, and
    /// returns its output.
    fn record_json(&mut self, key: &str, arguments: &str, depth: usize) -> Value {
        let document = self.host.json(arguments);
        add_fields(&mut self.output, key, &document, depth);
        document
    }

    /// Runs a command and records its exit code under `key`.
    fn record_exit(&mut self, key: &str, arguments: &str) {
        self.record_exit_of(key, self.host.command(arguments));
    }

    fn record_exit_of(&mut self, key: &str, mut command: Command) {
        let output = command.output().unwrap();
        self.exit_codes.add(key, output.status.code().unwrap());
    }

    /// Adds every sample of `/metrics` with the names of its labels.
    fn record_metrics(&mut self) {
        let (_, text) = self.host.probe("/metrics");
        for sample in text.lines().filter(|line| !line.starts_with('#')) {
            let (name, rest) = sample.split_once(['{', ' ']).unwrap();
            // Splitting `a="x",b="y"` at the quotes leaves the label names in the even positions.
            let labels = rest.split('"').step_by(2);
            let labels = labels.filter_map(|label| label.trim_start_matches(',').strip_suffix('='));
            self.metrics.item(name).extend(labels.map(str::to_owned));
        }
    }
}

fn plan_id(document: &Value) -> String {
    let id = document["plan"]["id"].as_str();
    id.expect("the output has `plan.id`").to_owned()
}

/// Adds the names and types of an object's fields, and those of nested objects down to `depth`.
fn add_fields(manifest: &mut Manifest, key: &str, value: &Value, depth: usize) {
    for element in elements(value) {
        add_fields(manifest, &format!("{key}[]"), element, depth);
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let kind = match field {
            Value::Null => "",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        manifest.add(key, format!("{name}:{kind}"));
        if depth > 0 {
            add_fields(manifest, &format!("{key} .{name}"), field, depth - 1);
        }
    }
}
