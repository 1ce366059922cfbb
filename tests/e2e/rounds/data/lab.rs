//! The hosts of a round: daemons that run the real Aegis under the built-in supervisor. The ports
//! are fixed, because each round has its own network namespace.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_testbed::support::http;
use serde_json::json;

use super::client::{FIRST_PASSWORD, USER};
use super::releases::Releases;
use super::script::{FaultKind, Login, Script};
use crate::rounds::harness::hosts::{Hosts, PROBE_PORT, address, name, run_tool};

/// The port of the first node. Each further node adds one.
const DATABASE_PORT: usize = 26_291;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Lab {
    pub hosts: Hosts,
    pub releases: Releases,
}

impl Lab {
    /// Starts the daemons, which start the databases on the old version.
    pub async fn start(script: &Script, directory: &Path) -> Self {
        let lab = Self {
            hosts: Hosts::new(directory),
            releases: Releases::build(script.release, directory),
        };
        lab.write_credentials(FIRST_PASSWORD);
        for node in 0..script.nodes {
            lab.install(script, node);
            lab.hosts.enroll(node).await;
            lab.hosts.start_daemon(node);
        }
        lab
    }

    /// Returns the directory that stands for the node's data disk.
    pub fn disk(&self, node: usize) -> PathBuf {
        self.hosts.host(node).join("disk")
    }

    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.disk(node).join("data")
    }

    pub fn write_credentials(&self, password: &str) {
        fs::write(
            self.hosts.directory.join("credentials"),
            format!("{USER}\n{password}\n"),
        )
        .unwrap();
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
            self.hosts.host(node).join("aegis-server"),
        )
        .unwrap();
        fs::write(
            self.hosts.host(node).join("config.toml"),
            self.config(script, node),
        )
        .unwrap();
    }

    fn config(&self, script: &Script, node: usize) -> String {
        let (root, name) = (self.hosts.directory.display(), name(node));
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
        let (common, database) = (self.hosts.config(node), database_address(node));
        format!(
            r#"{common}[database]
address = "http://{database}"
install_path = "{root}/{name}/aegis-server"
log = "{root}/{name}/database.log"
arguments = {arguments}
environment = {{ {environment} }}
{credentials}
"#
        )
    }
}

pub fn database_address(node: usize) -> String {
    address(DATABASE_PORT, node)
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
