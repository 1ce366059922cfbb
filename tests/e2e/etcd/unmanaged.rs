//! Runs etcd without aegis-updates behind the same proxies as a managed cluster, and updates it as
//! a script would.

use std::time::Duration;

use aegis_updates_testbed::etcd::UnmanagedEtcd;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use rustix::process::Signal;
use serde_json::json;

use super::client;
use super::network::Network;

/// Starts three members and waits for a leader. They stay connected until the network is dropped.
pub async fn start(release: &Release) -> (Network, UnmanagedEtcd) {
    let network = Network::start().await;
    let etcd = UnmanagedEtcd::start_with(&release.path, |member, address, data_dir| {
        network.arguments(member, address, data_dir)
    });
    client::leader(&etcd.addresses).await;
    (network, etcd)
}

/// Updates the followers and then the leader, after moving its leadership. Each member must
/// serve a linearizable read, and then gets the same soak period as in a roll.
pub async fn run_runbook(etcd: &mut UnmanagedEtcd, release: &Release) {
    let (leader, _) = client::leader(&etcd.addresses).await;
    for member in [1, 2, 0].map(|offset| (leader + offset) % 3) {
        let address = etcd.addresses[member].clone();
        if member == leader {
            let successor = client::status(&etcd.addresses[(leader + 1) % 3])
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
        etcd.stop_member(member, Signal::TERM).await;
        etcd.start_member(member, &release.path);
        wait_for(WAIT_TIMEOUT, "the member has caught up", async || {
            client::call(&address, "kv/range", json!({ "key": "AA==" }), WAIT_TIMEOUT).await
        })
        .await;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
