//! Runs HAProxy with the shipped configuration file, adapted to the test's addresses.

use std::fmt::Write as _;
use std::path::Path;

use aegis_updates_testbed::balancer::BACKEND_HEADER;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::haproxy::process::Process;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;

pub(super) const SHIPPED: &str = include_str!("../../../deploy/haproxy/haproxy.cfg");

pub struct ShippedHaproxy {
    pub port: Port,
    pub process: Process,
}

impl ShippedHaproxy {
    pub async fn for_cluster(cluster: &Cluster, name: &str) -> Self {
        let servers = cluster.hosts.iter().map(|host| {
            format!(
                "{} agent-port {}",
                host.ports.database.address(),
                host.ports.agent_check.number
            )
        });
        Self::start(cluster.directory(), name, servers.collect()).await
    }

    /// Starts HAProxy and waits until it uses all `servers`, which are named n1, n2 and so on.
    pub async fn start(directory: &Path, name: &str, servers: Vec<String>) -> Self {
        let port = Port::lease().unwrap();
        let (shipped, _) = SHIPPED.split_once("    server ").unwrap();
        let mut text = shipped.replace(":8080", &port.address());
        // All test clients have one address, and their requests must reach every node.
        text = text.replace("balance source", "balance roundrobin");
        // The load generator requires this header.
        writeln!(text, "    http-response set-header {BACKEND_HEADER} %s").unwrap();
        for (index, server) in servers.iter().enumerate() {
            writeln!(text, "    server n{} {server}", index + 1).unwrap();
        }
        let process = Process::start(directory, name, &text).unwrap();
        let haproxy = Self { port, process };
        for number in 1..=servers.len() {
            haproxy.wait_for_rotation(&format!("n{number}"), true).await;
        }
        haproxy
    }

    /// Sends a command to the admin socket.
    pub async fn command(&self, command: &str) -> Option<String> {
        self.process.socket.command(command).await
    }

    /// Returns one column of a server's row in `show stat`.
    pub async fn statistic(&self, server: &str, column: &str) -> Option<String> {
        let values = self.process.socket.column(column).await?;
        values
            .into_iter()
            .find_map(|(name, value)| (name == server).then_some(value))
    }

    pub async fn is_in_rotation(&self, server: &str) -> Option<bool> {
        let is_up = self.statistic(server, "status").await?.starts_with("UP");
        Some(is_up && self.statistic(server, "weight").await? != "0")
    }

    pub async fn wait_for_rotation(&self, server: &str, expected: bool) {
        wait_for(
            WAIT_TIMEOUT,
            &format!("{server} has in_rotation={expected}"),
            async || (self.is_in_rotation(server).await? == expected).then_some(()),
        )
        .await;
    }
}
