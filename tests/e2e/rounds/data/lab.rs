//! The hosts of a round: daemons that run the real Aegis under the built-in supervisor. The ports
//! are fixed, because each round has its own network namespace.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::http;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

use super::client::{FIRST_PASSWORD, USER};
use super::releases::Releases;
use super::script::{FaultKind, Login, Script};

// The ports of the first node. Each further node adds one.
const DATABASE_PORT: usize = 26_291;
const API_PORT: usize = 26_461;
pub const MEMBER_PORT: usize = 26_471;
const PROBE_PORT: usize = 26_481;
const AGENT_CHECK_PORT: usize = 26_491;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Lab {
    directory: PathBuf,
    pub releases: Releases,
    daemons: Mutex<BTreeMap<usize, Child>>,
}

impl Lab {
    /// Starts the daemons, which start the databases on the old version.
    pub async fn start(script: &Script, directory: &Path) -> Self {
        run_tool("ip", &["link", "set", "lo", "up"]);
        let lab = Self {
            directory: directory.to_owned(),
            releases: Releases::build(script.release, directory),
            daemons: Mutex::default(),
        };
        lab.write_credentials(FIRST_PASSWORD);
        for node in 0..script.nodes {
            lab.install(script, node);
            lab.enroll(node).await;
            lab.start_daemon(node);
        }
        lab
    }

    /// Returns the directory that stands for the node's data disk.
    pub fn disk(&self, node: usize) -> PathBuf {
        self.host(node).join("disk")
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.disk(node).join("data")
    }

    pub fn write_credentials(&self, password: &str) {
        fs::write(
            self.directory.join("credentials"),
            format!("{USER}\n{password}\n"),
        )
        .unwrap();
    }

    /// Returns a command that runs the CLI on the first host.
    pub fn cli(&self) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(stage::updater());
        command
            .env(
                "AEGIS_UPDATES_CONTROL_SOCKET",
                self.host(0).join("control.sock"),
            )
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    pub fn start_daemon(&self, node: usize) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.host(node).join("daemon.log"));
        let mut command = Command::new(stage::updater());
        command
            .args(["serve", "--config"])
            .arg(self.host(node).join("config.toml"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.unwrap());
        self.daemons
            .lock()
            .unwrap()
            .insert(node, command.spawn().unwrap());
    }

    pub fn kill_daemon(&self, node: usize) {
        let mut daemon = self.daemons.lock().unwrap().remove(&node).unwrap();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
    }

    fn host(&self, node: usize) -> PathBuf {
        self.directory.join(name(node))
    }

    fn install(&self, script: &Script, node: usize) {
        let disk = self.disk(node);
        fs::create_dir_all(&disk).unwrap();
        if script.has_fault(FaultKind::FullDisk) {
            run_tool(
                "mount",
                &[
                    "-t",
                    "tmpfs",
                    "-o",
                    "size=128m,mode=755",
                    "tmpfs",
                    disk.to_str().unwrap(),
                ],
            );
        }
        fs::create_dir(self.data_dir(node)).unwrap();
        fs::copy(
            &self.releases.old.path,
            self.host(node).join("aegis-server"),
        )
        .unwrap();
        fs::write(
            self.host(node).join("config.toml"),
            self.config(script, node),
        )
        .unwrap();
    }

    fn config(&self, script: &Script, node: usize) -> String {
        let (root, name) = (self.directory.display(), name(node));
        let mut arguments = format!(
            "--host 127.0.0.1 --port {} --node-id {name} --data-dir {}",
            DATABASE_PORT + node,
            self.data_dir(node).display()
        );
        if script.nodes > 1 {
            let peers = (0..script.nodes)
                .filter(|peer| *peer != node)
                .map(database_address);
            arguments += &format!(" --peers {}", Vec::from_iter(peers).join(","));
        }
        let arguments = json!(Vec::from_iter(arguments.split(' ')));
        let mut environment = format!("LD_PRELOAD = {}", json!(self.releases.hook_library));
        if script.login != Login::Disabled {
            environment += &format!(
                r#", AEGIS_ADMIN_USERNAME = "{USER}", AEGIS_ADMIN_PASSWORD = "{FIRST_PASSWORD}""#
            );
        }
        let credentials = match script.login {
            Login::Configured => format!(r#"credentials_file = "{root}/credentials""#),
            Login::Disabled | Login::NotConfigured => String::new(),
        };
        let [database, api, members, probes, agent_check] = [
            DATABASE_PORT,
            API_PORT,
            MEMBER_PORT,
            PROBE_PORT,
            AGENT_CHECK_PORT,
        ]
        .map(|port| address(port, node));
        format!(
            r#"[node]
name = "{name}"
data_dir = "{root}/{name}/updater"
control_socket = "{root}/{name}/control.sock"
[cluster]
url_allow = ["file://{root}/"]
[listen]
api = "{api}"
members = "{members}"
probes = "{probes}"
agent_check = "{agent_check}"
[database]
address = "http://{database}"
install_path = "{root}/{name}/aegis-server"
log = "{root}/{name}/database.log"
arguments = {arguments}
environment = {{ {environment} }}
{credentials}
"#
        )
    }

    /// Creates the cluster on the first node, and joins it on the others.
    async fn enroll(&self, node: usize) {
        let mut command = self.cli();
        if node == 0 {
            command.args(["cluster", "init"]);
        } else {
            let token = wait_for(
                WAIT_TIMEOUT,
                "the cluster issues a join token",
                async || {
                    let output = self
                        .cli()
                        .args(["cluster", "join-token"])
                        .output()
                        .await
                        .unwrap();
                    output.status.success().then_some(output.stdout)
                },
            );
            let file = self.host(node).join("join.token");
            fs::write(&file, token.await).unwrap();
            command
                .args(["cluster", "join", "--join-token-file"])
                .arg(file);
        }
        command
            .arg("--config")
            .arg(self.host(node).join("config.toml"));
        let output = command.output().await.unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

pub fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

pub fn database_address(node: usize) -> String {
    address(DATABASE_PORT, node)
}

fn address(first_port: usize, node: usize) -> String {
    format!("127.0.0.1:{}", first_port + node)
}

/// Whether a load balancer would send requests to the node.
pub async fn is_ready(node: usize) -> bool {
    let address = address(PROBE_PORT, node);
    let response = http::request_with_timeout(PROBE_TIMEOUT, "GET", &address, "/ready", None).await;
    response.is_ok_and(|response| response.status == 200)
}

/// Returns the version that the database reports, if it responds.
pub async fn version(node: usize) -> Option<String> {
    let address = database_address(node);
    let response =
        http::request_with_timeout(PROBE_TIMEOUT, "GET", &address, "/health", None).await;
    Some(response.ok()?.json()["version"].as_str()?.to_owned())
}

pub fn run_tool(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "{program} {arguments:?} failed"
    );
}
