//! A cluster for fault injection. Each member is behind a TCP proxy, so that the links between
//! members can be cut or delayed, or is in its own network namespace.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::cluster::{Cluster, Options, Tools};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::timings::Timings;

use super::links::{Links, Proxy};
use crate::namespaces::network::Network;
use crate::roll_tracker::NAMES;

pub struct FaultCluster {
    /// The underlying testbed cluster.
    pub cluster: Cluster,
    /// Controls the proxies.
    pub links: Links,
    /// How often a daemon exited on its own and was restarted, as systemd would do.
    pub restarts: u32,
    /// An extra host that is prepared to join.
    pub extra_host: Option<Host>,
    proxies: Vec<Proxy>,
    /// The hosts' namespaces. Declared last, so that the processes stop before it is removed.
    pub network: Option<Arc<Network>>,
}

pub const EXTRA_HOST: &str = "n4";

/// Longer than the demo's timings where a busy machine could fail a good release or make the
/// balancer miss a drain.
pub const TIMINGS: Timings = Timings {
    // The value for members in one zone. A response that takes most of this interval counts as
    // lost.
    heartbeat: Millis(200),
    drain_grace: Millis(1_500),
    verify: Millis(20_000),
    rejoin: Millis(30_000),
    health_grace: Millis(8_000),
    ..Timings::DEMO
};

/// Returns the binaries, timings and clock for a new cluster.
fn tools() -> Tools {
    Tools {
        updater: PathBuf::from(env!("CARGO_BIN_EXE_aegis-updates")),
        ..stage::tools(TIMINGS)
    }
}

impl FaultCluster {
    pub async fn new(timings: Timings) -> Self {
        let tools = Tools { timings, ..tools() };
        let links = Links::default();
        let mut proxies = Vec::new();
        let mut add_proxy = |host: &mut Host| {
            let proxy = links.start_proxy(&host.name, host.ports.members.socket());
            host.advertised = Some(proxy.address.to_string());
            proxies.push(proxy);
        };
        let cluster = stage::form(tools, Options::default().customize(&mut add_proxy)).await;
        let test_cluster = Self {
            links,
            proxies,
            ..Self::without_proxies(cluster)
        };
        test_cluster.refresh_pids();
        test_cluster
    }

    /// Gives each host its own network namespace instead of a proxy.
    pub async fn in_namespaces() -> Self {
        let net = Network::create(&NAMES);
        let mut enter =
            |host: &mut Host| host.move_to(net.address(&host.name), net.enter(&host.name));
        let mut options = Options::default().customize(&mut enter);
        options.origin = Some(net.own_address());
        let mut test_cluster = Self::without_proxies(stage::form(tools(), options).await);
        test_cluster.network = Some(Arc::new(net));
        test_cluster
    }

    /// Wraps a cluster whose members connect to each other directly.
    fn without_proxies(cluster: Cluster) -> Self {
        Self {
            cluster,
            links: Links::default(),
            restarts: 0,
            extra_host: None,
            proxies: Vec::new(),
            network: None,
        }
    }

    /// Gives the proxies the daemons' current PIDs, by which they identify a connection's sender.
    pub fn refresh_pids(&self) {
        let hosts = self.cluster.hosts.iter();
        let pids = hosts.filter_map(|host| Some((host.name.clone(), host.daemon_pid()?)));
        self.links.set_pids(pids.collect::<BTreeMap<_, _>>());
    }

    /// Prepares an extra host, with a proxy and the release that the other hosts run.
    pub async fn prepare_extra_host(&mut self) {
        let cluster = &self.cluster;
        // Remove what an earlier round left behind.
        let _ = std::fs::remove_dir_all(cluster.directory().join(EXTRA_HOST));
        let mut host = Host::new(cluster.directory(), EXTRA_HOST).unwrap();
        let proxy = self
            .links
            .start_proxy(EXTRA_HOST, host.ports.members.socket());
        host.advertised = Some(proxy.address.to_string());
        self.proxies.push(proxy);
        let peers: Vec<String> = cluster.databases().into_values().collect();
        let origin = cluster.origin.as_ref().unwrap().url("");
        host.configure(&cluster.tools.timings, &peers, &origin)
            .unwrap();
        let copied = cluster.installed.copy(&host.install_path()).await;
        copied.unwrap();
        self.extra_host = Some(host);
    }

    /// Returns the hosts to observe: the members and the extra host.
    pub fn observed_hosts(&self) -> impl Iterator<Item = &Host> {
        self.cluster.hosts.iter().chain(&self.extra_host)
    }

    pub fn api(&self) -> &Api {
        &self.cluster.api
    }

    /// Kills the host's daemon.
    pub async fn kill(&mut self, name: &str) {
        // The daemon may already have exited.
        let _ = self.cluster.host_mut(name).unwrap().kill().await;
    }

    /// Starts the host's daemon.
    pub async fn start(&mut self, name: &str) {
        self.cluster.start_daemon(name).unwrap();
        self.refresh_pids();
    }

    /// Starts a daemon with additional environment variables.
    pub async fn start_with(&mut self, name: &str, environment: &[(&str, String)]) {
        let mut command = self.cluster.tools.command();
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        self.cluster.host_mut(name).unwrap().start(command).unwrap();
        self.refresh_pids();
    }

    /// Restarts the daemons that exited on their own, as systemd would.
    pub async fn restart_exited(&mut self) {
        for name in self.cluster.names() {
            let exit = self.cluster.host_mut(&name).unwrap().unexpected_exit();
            if let Some(why) = exit {
                println!("  {why}");
                self.kill(&name).await;
                self.start(&name).await;
                self.restarts += 1;
            }
        }
    }
}
