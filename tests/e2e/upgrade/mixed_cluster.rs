//! A cluster of real daemons that the previous release formed, whose hosts are upgraded one by one.

use std::collections::BTreeSet;
use std::fs;

use aegis_updates_api::cluster::Cluster as Membership;
use aegis_updates_testbed::api;
use aegis_updates_testbed::cluster::{Cluster, Options};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::timings::Timings;
use tempfile::TempDir;
use tokio::time::sleep;

use super::builds::Build;
use super::script::Step;

pub struct MixedCluster {
    pub cluster: Cluster,
    pub voters: BTreeSet<String>,
    pub upgraded: BTreeSet<String>,
    /// Has a directory with the daemon's binary for each host.
    binaries: TempDir,
}

impl MixedCluster {
    pub async fn form(names: &[&str], timings: Timings) -> Self {
        let binaries = TempDir::new().unwrap();
        let mut tools = stage::tools(timings);
        tools.updater = Build::Released.program();
        let options = Options {
            names,
            ..Options::default()
        };
        let cluster = stage::form(tools, options).await;
        let membership: Membership = api::parse(cluster.get("/cluster").await).unwrap();
        // The hosts have joined in order, and member IDs start at 1.
        let voters = membership.voters.iter();
        let voters = voters.map(|member| names[member.0 as usize - 1].to_owned());
        let mixed = Self {
            cluster,
            voters: voters.collect(),
            upgraded: BTreeSet::new(),
            binaries,
        };
        for name in names {
            mixed.install(name, Build::Released);
        }
        mixed
    }

    pub async fn upgrade(&mut self, step: &Step) {
        let host = step.host;
        if step.is_killed {
            self.cluster.kill_daemon(host).await;
        } else {
            self.cluster.stop_daemon(host).await;
        }
        self.install(host, Build::Current);
        self.upgraded.insert(host.to_owned());
        sleep(step.downtime).await;
        if let Some(delay) = step.interruption {
            self.use_binary_of(host);
            self.cluster.start_daemon(host).unwrap();
            sleep(delay).await;
            assert_eq!(self.cluster.unexpected_daemon_exit(), None);
            self.cluster.kill_daemon(host).await;
        }
        self.start(host).await;
        if let Some(other) = step.crash {
            self.cluster.kill_daemon(other).await;
            self.start(other).await;
        }
    }

    /// Starts the build that is installed on a host.
    pub async fn start(&mut self, name: &str) {
        self.use_binary_of(name);
        self.cluster.start_and_wait(name).await;
    }

    /// Makes daemons and commands run the build that is installed on a host.
    pub fn use_binary_of(&mut self, name: &str) {
        self.cluster.tools.updater = self.binaries.path().join(name).join("aegis-updates");
    }

    fn install(&self, name: &str, build: Build) {
        let directory = self.binaries.path().join(name);
        fs::create_dir_all(&directory).unwrap();
        build.install(&directory);
    }

    /// Returns the hosts that still run the previous release.
    pub fn remaining(&self) -> Vec<String> {
        let names = self.cluster.names().into_iter();
        names.filter(|name| !self.upgraded.contains(name)).collect()
    }

    /// Returns the hosts of the build that has a majority of the voters.
    pub fn controlling_side(&self) -> Vec<String> {
        let upgraded_voters = self.voters.intersection(&self.upgraded).count();
        if 2 * upgraded_voters > self.voters.len() {
            self.upgraded.iter().cloned().collect()
        } else {
            self.remaining()
        }
    }

    pub fn address(&self, name: &str) -> String {
        self.cluster.host(name).unwrap().ports.api.address()
    }
}
