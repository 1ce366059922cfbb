//! Three etcd members without aegis-updates, the baseline for benchmarks.

use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::ports::Port;
use crate::stage::{self, WAIT_TIMEOUT};
use crate::support::wait::wait_for;

/// A running cluster. Dropping it kills the members and deletes their data.
pub struct UnmanagedEtcd {
    members: [Option<Child>; 3],
    arguments: [Vec<String>; 3],
    /// The members' client addresses.
    pub addresses: Vec<String>,
    ports: Vec<Port>,
    _directory: TempDir,
}

impl UnmanagedEtcd {
    /// Starts the installed etcd with default settings and direct connections between its members.
    pub fn start() -> Self {
        let ports = lease_ports();
        let peers: Vec<String> = ports.iter().map(Port::address).collect();
        let mut etcd = Self::start_with(Path::new("etcd"), |member, address, data_dir| {
            member_arguments(member, address, data_dir, &peers[member], &peers)
        });
        etcd.ports.extend(ports);
        etcd
    }

    /// Starts `binary` three times. `arguments` gets a member's index, client address and data
    /// directory.
    pub fn start_with(
        binary: &Path,
        arguments: impl Fn(usize, &str, &Path) -> Vec<String>,
    ) -> Self {
        let (ports, directory) = (lease_ports(), TempDir::new().unwrap());
        let addresses: Vec<String> = ports.iter().map(Port::address).collect();
        let mut etcd = Self {
            members: [None, None, None],
            arguments: std::array::from_fn(|member| {
                let data_dir = directory.path().join(member.to_string());
                arguments(member, &addresses[member], &data_dir)
            }),
            addresses,
            ports,
            _directory: directory,
        };
        (0..3).for_each(|member| etcd.start_member(member, binary));
        etcd
    }

    pub fn start_member(&mut self, member: usize, binary: &Path) {
        let mut command = Command::new(binary);
        command
            .args(&self.arguments[member])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        self.members[member] = Some(command.spawn().expect("etcd is installed"));
    }

    pub fn pid(&self, member: usize) -> u32 {
        self.members[member].as_ref().and_then(Child::id).unwrap()
    }

    pub async fn stop_member(&mut self, member: usize, signal: Signal) {
        stage::signal(self.pid(member), signal);
        self.members[member].take().unwrap().wait().await.unwrap();
    }

    /// Waits until every member responds and one is the leader, and returns its index.
    pub async fn leader(&self) -> usize {
        wait_for(WAIT_TIMEOUT, "etcd has a leader", async || {
            let mut etcdctl = Command::new("etcdctl");
            etcdctl
                .env("ETCDCTL_API", "3")
                .args(["endpoint", "status", "--endpoints"])
                .arg(self.addresses.join(","));
            let output = etcdctl.output().await.expect("etcdctl is installed");
            // One line per endpoint, in order: address, ID, version, size, is leader, and more.
            let text = String::from_utf8_lossy(&output.stdout);
            let leader = text
                .lines()
                .position(|line| line.split(", ").nth(4) == Some("true"));
            leader.filter(|_| output.status.success())
        })
        .await
    }
}

/// Returns the command line of a member that listens for its peers on `bound`. `advertised` has the
/// address at which the others reach each member.
pub fn member_arguments(
    member: usize,
    client_address: &str,
    data_dir: &Path,
    bound: &str,
    advertised: &[String],
) -> Vec<String> {
    let peers: Vec<_> = advertised
        .iter()
        .enumerate()
        .map(|(index, address)| format!("e{index}=http://{address}"))
        .collect();
    let line = format!(
        "--name e{member} --data-dir {} --initial-cluster {} \
         --listen-client-urls http://{client_address} --advertise-client-urls http://{client_address} \
         --listen-peer-urls http://{bound} --initial-advertise-peer-urls http://{}",
        data_dir.display(),
        peers.join(","),
        advertised[member]
    );
    line.split(' ').map(str::to_owned).collect()
}

fn lease_ports() -> Vec<Port> {
    (0..3).map(|_| Port::lease().unwrap()).collect()
}
