//! The shared fixture for tests that update three real etcd members with the profile in
//! `deploy/etcd`. `cargo xtask test --real` installs both versions.

pub mod client;
mod network;
mod rolls;
pub mod tls;
pub mod unmanaged;

use std::path::Path;
use std::process::{Command, Output};

use aegis_updates_server::config::Config;
use aegis_updates_server::config::database::Manager;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::cluster::{Cluster, Installed, Options};
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::timings::Timings;

use self::network::Network;

pub const PROFILE: &str = include_str!("../../../deploy/etcd/config.toml");
/// The flags that the manual gives for clients that connect to the members directly.
const NO_BALANCER: [&str; 6] = [
    "--drain-grace",
    "0s",
    "--ready-settle",
    "0s",
    "--in-flight",
    "abort",
];

/// Returns an older and a newer etcd. Panics if one is missing.
pub fn releases() -> [Release; 2] {
    let release = |path: &Path| {
        let output = Command::new(path).arg("--version").output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        Release::from_file(text.lines().next()?.rsplit(' ').next()?, path).ok()
    };
    let old = std::env::var_os("TESTED_OLD_ETCD").and_then(|path| release(path.as_ref()));
    let both = old.zip(release("/usr/bin/etcd".as_ref()));
    both.expect("this test needs the two versions of etcd that `cargo xtask test --real` installs")
        .into()
}

/// Three daemons, each with an etcd member under the built-in supervisor.
pub struct EtcdCluster {
    pub cluster: Cluster,
    network: Network,
    /// The members' client addresses, in the order of the hosts.
    pub addresses: Vec<String>,
}

impl EtcdCluster {
    pub async fn start(installed: &Release) -> Self {
        Self::start_with_profile(installed, PROFILE).await
    }

    async fn start_with_profile(installed: &Release, profile: &str) -> Self {
        let network = Network::start().await;
        let mut addresses = Vec::new();
        let mut use_profile = |host: &mut Host| {
            let address = host.ports.database.address();
            let config: Config =
                toml::from_str(&profile.replace("192.0.2.1:2379", &address)).unwrap();
            let mut database = config.database;
            (database.manager, database.unit) = (Some(Manager::Own), None);
            (database.install_path, database.log) =
                (host.install_path(), host.directory.join("database.log"));
            database.arguments = network.arguments(addresses.len(), &address, &host.database_dir());
            host.database = Some(database);
            addresses.push(address);
        };
        let options = Options::installing(Installed::Existing(installed.clone()));
        let options = options.customize(&mut use_profile);
        let etcd = Self {
            cluster: stage::form(stage::tools(Timings::DEMO), options).await,
            network,
            addresses,
        };
        etcd.wait_until_ok().await;
        etcd
    }

    async fn cli(&self, arguments: &[&str]) -> Output {
        let output =
            tokio::time::timeout(2 * WAIT_TIMEOUT, run_cli(&self.cluster, "n1", arguments));
        output.await.expect("the command should finish")
    }

    pub async fn wait_until_ok(&self) {
        wait_for(WAIT_TIMEOUT, "the status is OK", async || {
            self.cli(&["status", "--check"])
                .await
                .status
                .success()
                .then_some(())
        })
        .await;
    }

    /// Runs `command`, such as `roll`, for a release.
    async fn run_for(&self, command: &[&str], release: &Release, flags: &[&str]) -> Output {
        let (release, url) = self.cluster.publish_existing(release).await.unwrap();
        let flags = [&["--soak", "1s", "--yes"][..], &NO_BALANCER, flags].concat();
        self.cli(&release.arguments(command, &url, &flags)).await
    }

    pub async fn roll(&self, release: &Release, flags: &[&str]) -> Output {
        self.run_for(&["roll"], release, flags).await
    }

    /// Returns the process ID of each member, or `None` if it is not running.
    fn pids(&self) -> Vec<Option<u32>> {
        let pid = |path: &Path| {
            let pattern = format!("^{} --name", path.display());
            let output = Command::new("pgrep")
                .args(["-f", &pattern])
                .output()
                .unwrap();
            String::from_utf8_lossy(&output.stdout).trim().parse().ok()
        };
        self.cluster
            .hosts
            .iter()
            .map(|host| pid(&host.install_path()))
            .collect()
    }
}
