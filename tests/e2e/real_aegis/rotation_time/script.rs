//! The baselines: scripts that drive HAProxy's admin socket. They check no data, and do not replay
//! the replicated writes that a stopped node misses.
//!
//! For each node, the `bare` script drains it, waits for its requests, stops it, starts it, waits for
//! one healthy response and undrains it. The `copying` script also waits for outgoing replication
//! before the stop, and copies the data after it. Under PM2, both use `pm2 stop` and `pm2 start`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_os::proc;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage;
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::pm2::Pm2;
use super::{Manager, POLL_INTERVAL, Samples, Size, data, time_update};
use crate::balancers::haproxy::ShippedHaproxy;
use crate::real_aegis::traffic::{Client, Traffic};
use crate::real_aegis::{NEW, OLD, seed};

/// How long Aegis retries an outgoing replicated write.
const REPLICATION_WAIT: Duration = Duration::from_millis(600);

fn node_arguments(ports: &[Port], index: usize) -> Vec<String> {
    let address = ports[index].address();
    let peers: Vec<_> = ports
        .iter()
        .map(Port::address)
        .filter(|it| *it != address)
        .collect();
    let arguments = format!(
        "--host 127.0.0.1 --port {} --data-dir n{index} --node-id n{index} --peers {}",
        ports[index].number,
        peers.join(",")
    );
    arguments.split(' ').map(str::to_owned).collect()
}

/// Starts the node on `ports[index]`, and waits for one healthy response.
pub(super) async fn start_node(
    directory: &Path,
    ports: &[Port],
    index: usize,
    release: &Release,
) -> Child {
    let mut command = Command::new(&release.path);
    command
        .args(node_arguments(ports, index))
        .current_dir(directory)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let process = command.kill_on_drop(true).spawn().unwrap();
    data::wait_until_healthy(&ports[index].address()).await;
    process
}

/// The databases that a script restarts.
struct Databases<'a> {
    directory: &'a Path,
    ports: &'a [Port],
    pm2: Option<Pm2>,
    /// The running processes by index, unless PM2 manages them.
    children: [Option<Child>; 3],
}

impl Databases<'_> {
    async fn start(&mut self, index: usize, release: &Release) {
        let Some(pm2) = &self.pm2 else {
            self.children[index] =
                Some(start_node(self.directory, self.ports, index, release).await);
            return;
        };
        let name = format!("n{index}");
        let link = self.directory.join(format!("{name}-server"));
        let is_declared = fs::remove_file(&link).is_ok();
        symlink(&release.path, &link).unwrap();
        if is_declared {
            pm2.run(&["start", &name]).await;
        } else {
            pm2.add(&name, &link, &node_arguments(self.ports, index))
                .await;
        }
        data::wait_until_healthy(&self.ports[index].address()).await;
    }

    async fn stop(&mut self, index: usize) {
        if let Some(pm2) = &self.pm2 {
            pm2.run(&["stop", &format!("n{index}")]).await;
        } else if let Some(mut child) = self.children[index].take() {
            stage::signal(child.id().unwrap(), Signal::TERM);
            child.wait().await.unwrap();
        }
    }
}

/// Times a roll and a rollback with each script.
pub(super) async fn run(
    size: Size,
    manager: Manager,
    old: &Release,
    new: &Release,
    samples: &mut Samples,
) {
    let directory = tempfile::tempdir().unwrap();
    if size == Size::Large {
        data::write_large(&directory.path().join("n0"));
    }
    let ports = [(); 3].map(|()| Port::lease().unwrap());
    let mut databases = Databases {
        directory: directory.path(),
        ports: &ports,
        pm2: (manager == Manager::Pm2).then(|| Pm2::new(directory.path())),
        children: Default::default(),
    };
    for index in 0..ports.len() {
        databases.start(index, old).await;
    }
    let servers = ports
        .iter()
        .map(|port| format!("{} no-agent-check", port.address()));
    let balancer = ShippedHaproxy::start(directory.path(), "balancer", servers.collect()).await;
    let nodes: Vec<_> = ports
        .iter()
        .map(|port| Client::new(port.address()))
        .collect();
    let mut written = seed(&nodes, &size.models()[1..]).await;
    let traffic = Traffic::start(Client::new(balancer.port.address()), size.models(), 1000);
    // Let the nodes find each other, as they have when a roll starts.
    sleep(Duration::from_secs(3)).await;
    let updated = &nodes[..size.updated_nodes()];
    for (name, copies, version, release) in [
        ("roll_bare", false, NEW, new),
        ("rollback_bare", false, OLD, old),
        ("roll_copying", true, NEW, new),
        ("rollback_copying", true, OLD, old),
    ] {
        data::wait_until_idle(proc::listening(ports[0].number).unwrap().pid.unwrap()).await;
        let copy_dir = tempfile::tempdir().unwrap();
        let script = async {
            for index in 0..updated.len() {
                let server = format!("n{}", index + 1);
                balancer
                    .command(&format!("set server databases/{server} state drain"))
                    .await
                    .unwrap();
                while balancer.statistic(&server, "scur").await.unwrap() != "0" {
                    sleep(POLL_INTERVAL).await;
                }
                if copies {
                    sleep(REPLICATION_WAIT).await;
                }
                databases.stop(index).await;
                if copies {
                    let mut copy = Command::new("cp");
                    copy.arg("-a")
                        .arg(directory.path().join(format!("n{index}")))
                        .arg(copy_dir.path());
                    assert!(copy.status().await.unwrap().success());
                }
                databases.start(index, release).await;
                balancer
                    .command(&format!("set server databases/{server} state ready"))
                    .await
                    .unwrap();
            }
        };
        time_update(&balancer, updated, version, name, script, samples).await;
    }
    traffic.finish(&mut written).await;
}
