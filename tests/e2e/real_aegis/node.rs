//! The fixture for tests that need only one real Aegis node.

use std::fs;
use std::path::PathBuf;
use std::process::{Output, Stdio};

use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use super::NEW;
use super::traffic::Client;
use crate::rounds::data::releases::build_hook_library;

pub const PLAN_FLAGS: &str = "--allow-downtime --soak 1s --drain-grace 100ms --ready-settle 0s";

/// A cluster of one daemon, which runs Aegis under the built-in supervisor.
pub struct Node {
    pub client: Client,
    /// The address that serves `/ready`.
    pub probes: String,
    /// The configuration, which ends in the `[database]` table.
    config: String,
    daemon: Option<Child>,
    directory: TempDir,
    _ports: [Port; 5],
}

impl Node {
    pub async fn start(release: &Release) -> Self {
        Self::start_on("127.0.0.1", release).await
    }

    pub async fn start_on(host: &str, release: &Release) -> Self {
        Self::start_with(host, release, &[]).await
    }

    /// Adds these variables to the database's environment.
    pub async fn start_with(host: &str, release: &Release, environment: &[(&str, &str)]) -> Self {
        Self::configure(host, environment, false)
            .launch(release)
            .await
    }

    /// With `has_tls`, the caller must write `server.pem`, `trusted.pem` and `login` before `launch`.
    pub fn configure(host: &str, environment: &[(&str, &str)], has_tls: bool) -> Self {
        let assign = |(name, value): &(&str, &str)| format!(", {name} = {value:?}");
        let environment = String::from_iter(environment.iter().map(assign));
        let directory = TempDir::new().unwrap();
        let ports: [Port; 5] = std::array::from_fn(|_| Port::lease().unwrap());
        let [_, api, members, probes, agent_check] = ports.each_ref().map(Port::address);
        let (root, port) = (directory.path().display(), ports[0].number);
        let database = format!("{host}:{port}");
        let hook_library = build_hook_library(directory.path());
        let (mut scheme, mut tls_flags, mut tls_settings) = ("http", String::new(), String::new());
        if has_tls {
            scheme = "https";
            tls_flags = format!(
                r#", "--tls", "--tls-cert", "{root}/server.pem", "--tls-key", "{root}/server.pem""#
            );
            tls_settings =
                format!("ca_file = '{root}/trusted.pem'\ncredentials_file = '{root}/login'");
        }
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
address = "{scheme}://{database}"
{tls_settings}
install_path = "{root}/aegis-server"
log = "{root}/database.log"
arguments = ["--host", "{host}", "--port", "{port}", "--node-id", "n1", "--data-dir", "{root}/data"{tls_flags}]
environment = {{ LD_PRELOAD = {hook_library:?}{environment} }}
"#
        );
        Self {
            client: Client::new(database),
            probes,
            config,
            daemon: None,
            directory,
            _ports: ports,
        }
    }

    pub async fn launch(mut self, release: &Release) -> Self {
        release.copy(&self.path("aegis-server")).await.unwrap();
        fs::create_dir_all(self.path("data")).unwrap();
        let config = self.path("config.toml");
        fs::write(&config, &self.config).unwrap();
        let init = format!("cluster init --config {}", config.display());
        let created = self.run(&init).await;
        assert!(created.status.success(), "{created:?}");
        self.start_daemon("").await;
        wait_until(WAIT_TIMEOUT, "the database listens", async || {
            TcpStream::connect(&self.client.address).await.is_ok()
        })
        .await;
        self
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub async fn kill_daemon(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().await.unwrap();
        }
    }

    /// Starts or restarts the daemon, with this line added to `[database]`.
    pub async fn start_daemon(&mut self, setting: &str) {
        self.kill_daemon().await;
        // The supervisor rereads the file, and must not find it half written.
        let (next, config) = (self.path("config.next"), self.path("config.toml"));
        fs::write(&next, format!("{}{setting}\n", self.config)).unwrap();
        fs::rename(next, config).unwrap();
        let mut command = Command::new(stage::updater());
        daemon::serve_with_log(command.as_std_mut(), self.directory.path()).unwrap();
        command.current_dir(&self.directory).kill_on_drop(true);
        self.daemon = Some(command.spawn().unwrap());
        wait_until(WAIT_TIMEOUT, "the daemon responds", async || {
            self.run("plan list").await.status.success()
        })
        .await;
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(stage::updater());
        command
            .env("AEGIS_UPDATES_CONTROL_SOCKET", self.path("control.sock"))
            .arg("--yes")
            .args(line.split_whitespace())
            .stdin(Stdio::null());
        command
    }

    pub async fn run(&self, line: &str) -> Output {
        self.command(line).output().await.unwrap()
    }

    pub async fn run_json(&self, line: &str) -> Value {
        let output = self.run(&format!("{line} -o json")).await;
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
    }

    /// Runs a plan to its end. It is rejected with exit code 3 until the node is reported healthy.
    pub async fn run_plan(&self, line: &str) -> Output {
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

    pub async fn roll(&self, name: &str, binary: &[u8], flags: &str) -> Output {
        let path = self.path(name);
        fs::write(&path, binary).unwrap();
        let release = Release::from_file(NEW, &path).unwrap();
        let source = format!(
            "--url file://{} --sha256 {}",
            path.display(),
            release.sha256
        );
        self.run_plan(&format!("roll {NEW} {source} {PLAN_FLAGS} {flags}"))
            .await
    }

    pub async fn restart(&self, flags: &str) -> Output {
        self.run_plan(&format!("restart {PLAN_FLAGS} {flags}"))
            .await
    }

    /// Returns the entry of `status` that reports lost data.
    pub async fn reported_loss(&self) -> Option<String> {
        let status = self.run_json("status").await;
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
