//! The daemons of a round. The ports are fixed, because each round has its own network namespace.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::wait::wait_for;

use super::network;

// The ports of the first node. Each further node adds one.
const API_PORT: usize = 26_461;
pub const MEMBER_PORT: usize = 26_471;
pub const PROBE_PORT: usize = 26_481;
const AGENT_CHECK_PORT: usize = 26_491;

pub struct Hosts {
    pub directory: PathBuf,
    has_groups: bool,
    has_networks: bool,
    daemons: Mutex<BTreeMap<usize, Child>>,
}

impl Hosts {
    pub fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            has_groups: false,
            has_networks: false,
            daemons: Mutex::default(),
        }
    }

    /// Runs each host's processes in its own [`group`], so that a firewall rule can match the sender.
    pub fn with_groups(directory: &Path) -> Self {
        Self {
            has_groups: true,
            ..Self::new(directory)
        }
    }

    /// Gives each host its own network namespace and address.
    pub fn with_networks(directory: &Path, nodes: usize) -> Self {
        let hosts = Self {
            has_networks: true,
            ..Self::new(directory)
        };
        network::create_bridge();
        for node in 0..nodes {
            network::attach(node, &hosts.namespace(node));
        }
        hosts
    }

    /// Returns the file of the host's network namespace.
    pub fn namespace(&self, node: usize) -> PathBuf {
        if self.has_networks {
            self.host(node).join("network")
        } else {
            "/proc/self/ns/net".into()
        }
    }

    pub fn ip(&self, node: usize) -> String {
        if self.has_networks {
            network::ip(node)
        } else {
            "127.0.0.1".to_owned()
        }
    }

    pub fn address(&self, first_port: usize, node: usize) -> String {
        format!("{}:{}", self.ip(node), first_port + node)
    }

    pub fn nft(&self, node: usize, rules: &str) {
        let status = self.command(node, "nft".as_ref()).arg(rules).status();
        assert!(status.unwrap().success(), "nft rejected {rules}");
    }

    /// Returns a command that runs in the host's network.
    fn command(&self, node: usize, program: &Path) -> Command {
        if !self.has_networks {
            return Command::new(program);
        }
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.namespace(node).display()))
            .arg(program);
        command
    }

    /// Returns the node's configuration, without `[database]`.
    pub fn config(&self, node: usize) -> String {
        let (root, name) = (self.directory.display(), name(node));
        let api = format!("127.0.0.1:{}", API_PORT + node);
        let [members, probes, agent_check] =
            [MEMBER_PORT, PROBE_PORT, AGENT_CHECK_PORT].map(|port| self.address(port, node));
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
"#
        )
    }

    /// Returns a command that runs the CLI on the first host.
    pub fn cli(&self) -> tokio::process::Command {
        self.cli_in_network(0)
    }

    fn cli_in_network(&self, node: usize) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(self.command(node, &stage::updater()));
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
        let mut command = self.command(node, &stage::updater());
        daemon::serve_with_log(&mut command, &self.host(node)).unwrap();
        if self.has_groups {
            command.gid(group(node));
        }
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

    pub fn host(&self, node: usize) -> PathBuf {
        self.directory.join(name(node))
    }

    /// Creates the cluster on the first node, and joins it on the others.
    pub async fn enroll(&self, node: usize) {
        let mut command = self.cli_in_network(node);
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

pub fn group(node: usize) -> u32 {
    61_001 + node as u32
}

pub fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

pub fn run_tool(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "{program} {arguments:?} failed"
    );
}
