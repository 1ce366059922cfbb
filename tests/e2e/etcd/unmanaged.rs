//! Three etcd members without aegis-updates, the baseline for benchmarks.

use std::process::Stdio;
use std::time::Duration;

use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_for;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::client;
use super::network::Network;

pub struct UnmanagedEtcd {
    members: Vec<Option<Child>>,
    network: Network,
    pub addresses: Vec<String>,
    _ports: [Port; 3],
    directory: TempDir,
}

impl UnmanagedEtcd {
    pub async fn start(release: &Release) -> Self {
        let ports = [(); 3].map(|()| Port::lease().unwrap());
        let mut etcd = Self {
            members: vec![None, None, None],
            network: Network::start().await,
            addresses: ports.iter().map(Port::address).collect(),
            _ports: ports,
            directory: TempDir::new().unwrap(),
        };
        (0..3).for_each(|member| etcd.start_member(member, release));
        client::leader(&etcd.addresses).await;
        etcd
    }

    pub fn start_member(&mut self, member: usize, release: &Release) {
        let data_dir = self.directory.path().join(member.to_string());
        let mut command = Command::new(&release.path);
        command.args(
            self.network
                .arguments(member, &self.addresses[member], &data_dir),
        );
        command
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        self.members[member] = Some(command.spawn().unwrap());
    }

    pub fn pid(&self, member: usize) -> u32 {
        self.members[member].as_ref().and_then(Child::id).unwrap()
    }

    pub async fn stop_member(&mut self, member: usize, signal: Signal) {
        stage::signal(self.pid(member), signal);
        self.members[member].take().unwrap().wait().await.unwrap();
    }

    /// Updates the followers and then the leader, after moving its leadership. Each member must
    /// serve a linearizable read, and then gets the same soak period as in a roll.
    pub async fn run_runbook(&mut self, release: &Release) {
        let (leader, _) = client::leader(&self.addresses).await;
        for member in [1, 2, 0].map(|offset| (leader + offset) % 3) {
            let address = self.addresses[member].clone();
            if member == leader {
                let successor = client::status(&self.addresses[(leader + 1) % 3])
                    .await
                    .unwrap();
                let body = json!({ "targetID": successor["header"]["member_id"] });
                client::call(
                    &address,
                    "maintenance/transfer-leadership",
                    body,
                    WAIT_TIMEOUT,
                )
                .await
                .unwrap();
            }
            self.stop_member(member, Signal::TERM).await;
            self.start_member(member, release);
            wait_for(WAIT_TIMEOUT, "the member has caught up", async || {
                client::call(&address, "kv/range", json!({ "key": "AA==" }), WAIT_TIMEOUT).await
            })
            .await;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}
