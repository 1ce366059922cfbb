//! Three daemons that run a database from its profile, under the built-in supervisor.

use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_testbed::releases::Release;
use tokio::time::sleep;
use toml::{Table, Value};

use super::installed;
use crate::rounds::harness::cli::{self, CommandRun, Status};
use crate::rounds::harness::hosts::Hosts;
use crate::rounds::harness::timeline::Timeline;

pub const NODES: [usize; 3] = [0, 1, 2];
/// Short waits for `roll` and `restart`.
const PLAN_FLAGS: &str = "--soak 2s --drain-grace 0s --ready-settle 0s --in-flight abort \
                          --health-grace 5s --rollback-notice 1s";
const STATUS_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Lab {
    pub hosts: Hosts,
    pub timeline: Timeline,
}

impl Lab {
    pub fn new(directory: &Path) -> Self {
        let hosts = Hosts::with_groups(directory);
        for node in NODES {
            fs::create_dir(hosts.host(node)).unwrap();
        }
        Self {
            hosts,
            timeline: Timeline::start(),
        }
    }

    /// Returns the path of a file on a host.
    pub fn path(&self, node: usize, file: &str) -> String {
        self.hosts.host(node).join(file).display().to_string()
    }

    /// Installs a binary, and a configuration with the profile's `[database]` table.
    pub fn install(&self, node: usize, package: &str, version: &str, profile: &str) {
        fs::copy(
            installed::bin(package, version).join(package),
            self.path(node, package),
        )
        .unwrap();
        let mut database = toml::from_str::<Table>(profile).unwrap()["database"].clone();
        for key in ["unit", "user"] {
            database.as_table_mut().unwrap().remove(key);
        }
        let mut config: Table = toml::from_str(&self.hosts.config(node)).unwrap();
        config.insert("database".to_owned(), database);
        fs::write(self.path(node, "config.toml"), config.to_string()).unwrap();
        self.set(node, "database.manager", "own");
        self.set(node, "database.install_path", self.path(node, package));
        self.set(node, "database.log", self.path(node, "database.log"));
        // The grace period must cover six elections, which are long for a loaded machine.
        self.set(node, "cluster.quorum_loss_grace", "8s");
        self.set(node, "raft.election_min", "900ms");
        self.set(node, "raft.election_max", "1300ms");
    }

    /// Sets a dotted key in the node's configuration file.
    pub fn set(&self, node: usize, key: &str, value: impl Into<Value>) {
        let path = self.path(node, "config.toml");
        let mut config: Table = toml::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        let (parents, key) = key.rsplit_once('.').unwrap();
        let mut table = &mut config;
        for parent in parents.split('.') {
            table = table
                .entry(parent)
                .or_insert_with(|| Value::Table(Table::new()))
                .as_table_mut()
                .unwrap();
        }
        table.insert(key.to_owned(), value.into());
        fs::write(path, config.to_string()).unwrap();
    }

    pub async fn start(&self) {
        for node in NODES {
            self.hosts.enroll(node).await;
            self.hosts.start_daemon(node);
        }
        self.wait_until_ok().await;
    }

    pub async fn wait_until_ok(&self) {
        self.wait_for_status(|status| {
            status.verdict() == "ok" && status.describe().contains("3 nodes")
        })
        .await;
    }

    pub async fn wait_for_status(&self, is_expected: impl Fn(&Status) -> bool) {
        let deadline = self.timeline.now() + STATUS_TIMEOUT;
        loop {
            let status = Status::read(&self.hosts).await;
            if is_expected(&status) {
                return;
            }
            assert!(
                self.timeline.now() < deadline,
                "unexpected status: {}",
                status.describe()
            );
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Copies a binary to where the daemons may download it.
    pub fn publish(&self, package: &str, version: &str) -> Release {
        let path = self.hosts.directory.join(version);
        fs::copy(installed::bin(package, version).join(package), &path).unwrap();
        Release::from_file(version, &path).unwrap()
    }

    /// Runs a command. If it creates a plan, short waits and `plan_flags` are added.
    pub async fn run(&self, line: &str, plan_flags: &str) -> CommandRun {
        let mut flags = "--timeout 120s".to_owned();
        if matches!(line.split(' ').next(), Some("roll" | "restart")) {
            flags += &format!(" {PLAN_FLAGS} {plan_flags}");
        }
        cli::execute(&self.hosts, &self.timeline, line, &flags).await
    }

    pub async fn assert_succeeds(&self, line: &str) {
        assert_eq!(self.run(line, "").await.exit_code, 0, "`{line}` failed");
    }

    pub async fn roll(&self, package: &str, version: &str) {
        let source = source_flags(&self.publish(package, version));
        self.assert_succeeds(&format!("roll {version} {source}"))
            .await;
        self.wait_until_ok().await;
    }
}

/// Returns the IP address of the node's database.
pub fn ip(node: usize) -> String {
    format!("127.0.1.{}", node + 1)
}

pub fn source_flags(release: &Release) -> String {
    format!(
        "--url file://{} --sha256 {}",
        release.path.display(),
        release.sha256
    )
}
