//! Runs HAProxy with the shipped configuration file, adapted to the test's addresses.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use aegis_updates_testbed::balancer::BACKEND_HEADER;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

const SHIPPED: &str = include_str!("../../../deploy/haproxy/haproxy.cfg");

pub struct ShippedHaproxy {
    pub port: Port,
    name: String,
    directory: PathBuf,
    process: Child,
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
        let mut text = format!(
            "global\n    stats socket {}/{name}.sock level admin\n",
            directory.display()
        );
        text += &shipped.replace(":8080", &port.address());
        // The load generator requires this header.
        writeln!(text, "    http-response set-header {BACKEND_HEADER} %s").unwrap();
        for (index, server) in servers.iter().enumerate() {
            writeln!(text, "    server n{} {server}", index + 1).unwrap();
        }
        std::fs::write(directory.join(format!("{name}.cfg")), text).unwrap();
        let (name, directory) = (name.to_owned(), directory.to_owned());
        let haproxy = Self {
            port,
            process: spawn(&directory, &name),
            name,
            directory,
        };
        for number in 1..=servers.len() {
            haproxy.wait_for_rotation(&format!("n{number}"), true).await;
        }
        haproxy
    }

    pub fn pid(&self) -> u32 {
        self.process.id().unwrap()
    }

    pub async fn kill(&mut self) {
        self.process.kill().await.unwrap();
    }

    pub fn restart(&mut self) {
        self.process = spawn(&self.directory, &self.name);
    }

    /// Sends a command to the admin socket.
    pub async fn command(&self, command: &str) -> Option<String> {
        let socket = self.directory.join(format!("{}.sock", self.name));
        let mut stream = UnixStream::connect(socket).await.ok()?;
        stream
            .write_all(format!("{command}\n").as_bytes())
            .await
            .ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        Some(response)
    }

    /// Returns one column of a server's row in `show stat`.
    pub async fn statistic(&self, server: &str, column: &str) -> Option<String> {
        let table = self.command("show stat").await?;
        let index = table
            .lines()
            .next()?
            .split(',')
            .position(|name| name == column)?;
        let row = table
            .lines()
            .find(|row| row.starts_with(&format!("databases,{server},")))?;
        row.split(',').nth(index).map(str::to_owned)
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

/// `-L` sets the local peer name, which defaults to the host name.
fn spawn(directory: &Path, name: &str) -> Child {
    let mut command = Command::new("haproxy");
    command
        .args(["-db", "-L", name, "-f"])
        .arg(directory.join(format!("{name}.cfg")));
    command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}
