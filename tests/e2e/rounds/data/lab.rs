//! The hosts of a round: daemons that run the real Aegis under the built-in supervisor. The ports
//! are fixed, because each round has its own network namespace.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use aegis_updates_testbed::support::http;
use serde_json::json;

use super::client::{FIRST_PASSWORD, USER};
use super::releases::{Artifact, Releases};
use super::script::{Feature, Login, Script};
use super::transport::PROBE_TIMEOUT;
use super::{disk, nginx, processes};
use crate::rounds::harness::hosts::{Hosts, MEMBER_PORT, PROBE_PORT, name, run_tool};
use crate::rounds::harness::network;

/// The port of the first node. Each further node adds one.
const DATABASE_PORT: usize = 26_291;
const DATABASE_USER: &str = "nobody";

pub struct Lab {
    pub hosts: Hosts,
    pub releases: Releases,
}

impl Lab {
    /// Starts the daemons, which start the databases on the old version.
    pub async fn start(script: &Script, directory: &Path) -> Self {
        let hosts = if script.has(Feature::Firewall) {
            Hosts::with_networks(directory, script.nodes)
        } else {
            Hosts::new(directory)
        };
        let namespaces = (0..script.nodes)
            .map(|node| hosts.namespace(node))
            .chain(["/proc/self/ns/net".into()]);
        let networks = Vec::from_iter(namespaces.map(|path| fs::metadata(path).unwrap().ino()));
        let releases = Releases::build(script.release, directory, &networks);
        let lab = Self { hosts, releases };
        lab.write_credentials(FIRST_PASSWORD);
        for node in 0..script.nodes {
            lab.install(script, node);
            lab.hosts.enroll(node).await;
            lab.hosts.start_daemon(node);
        }
        nginx::start(&lab, script.nodes);
        lab
    }

    /// Returns the mount point of the node's data disk.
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

    pub fn database_address(&self, node: usize) -> String {
        self.hosts.address(DATABASE_PORT, node)
    }

    pub fn database_process(&self, node: usize) -> Option<i32> {
        processes::database_in(&self.data_dir(node), &self.hosts.namespace(node))
    }

    /// Returns the release that is installed on the node.
    pub fn installed(&self, node: usize) -> &Artifact {
        let size = |path: &Path| fs::metadata(path).unwrap().len();
        let installed = size(&self.hosts.host(node).join("aegis-server"));
        let releases = [
            &self.releases.old,
            &self.releases.candidate,
            &self.releases.fixed,
        ];
        releases
            .into_iter()
            .find(|release| size(&release.path) == installed)
            .unwrap()
    }

    /// Whether a load balancer would send requests to the node.
    pub async fn is_ready(&self, node: usize) -> bool {
        let address = self.hosts.address(PROBE_PORT, node);
        let response =
            http::request_with_timeout(PROBE_TIMEOUT, "GET", &address, "/ready", None).await;
        response.is_ok_and(|response| response.status == 200)
    }

    /// Returns the database's environment.
    pub fn environment(&self, script: &Script) -> Vec<(&str, &str)> {
        let mut variables = vec![("LD_PRELOAD", self.releases.hook_library.to_str().unwrap())];
        if script.login != Login::Disabled {
            variables.extend([
                ("AEGIS_ADMIN_USERNAME", USER),
                ("AEGIS_ADMIN_PASSWORD", FIRST_PASSWORD),
            ]);
        }
        variables
    }

    fn create_data_dir(&self, script: &Script, node: usize) {
        disk::mount(&self.disk(node), script.file_system);
        let data_dir = self.data_dir(node);
        fs::create_dir(&data_dir).unwrap();
        let run = |code: &str| {
            run_tool(
                "sh",
                &["-ec", &format!("cd {}; {code}", data_dir.display())],
            )
        };
        if script.has(Feature::StrayFiles) {
            run("mkdir documents databases; touch documents/carts.json");
            run(r#"echo '{"tables": [' > databases/trial.json"#);
        }
        if script.has(Feature::RootFiles) {
            run(&format!("chown -R {DATABASE_USER}: ."));
            run(
                "mkdir -m 700 lost+found; echo [] > kv_store.json.bak; chmod 644 kv_store.json.bak",
            );
        }
    }

    fn install(&self, script: &Script, node: usize) {
        self.create_data_dir(script, node);
        if script.has(Feature::Firewall) {
            let rules =
                network::firewall(DATABASE_PORT + node, MEMBER_PORT + node, PROBE_PORT + node);
            self.hosts.nft(node, &rules);
        }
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
            "--host {} --port {} --node-id {name} --data-dir {}",
            self.hosts.ip(node),
            DATABASE_PORT + node,
            self.data_dir(node).display()
        );
        if script.nodes > 1 {
            let peers = (0..script.nodes)
                .filter(|peer| *peer != node)
                .map(|peer| self.database_address(peer));
            arguments += &format!(" --peers {}", Vec::from_iter(peers).join(","));
        }
        let arguments = json!(Vec::from_iter(arguments.split(' ')));
        let variables = self
            .environment(script)
            .into_iter()
            .map(|(name, value)| format!("{name} = {value:?}"));
        let environment = Vec::from_iter(variables).join(", ");
        let user = if script.has(Feature::RootFiles) {
            format!("user = {DATABASE_USER:?}")
        } else {
            String::new()
        };
        let credentials = match script.login {
            Login::Configured => format!(r#"credentials_file = "{root}/credentials""#),
            Login::Disabled | Login::NotConfigured => String::new(),
        };
        let (common, database) = (self.hosts.config(node), self.database_address(node));
        format!(
            r#"{common}[database]
address = "http://{database}"
install_path = "{root}/{name}/aegis-server"
log = "{root}/{name}/database.log"
arguments = {arguments}
environment = {{ {environment} }}
{credentials}
{user}
"#
        )
    }
}
