//! Tests fast failover: a leader whose process exits is replaced without waiting for the election
//! timeout. The three members run in one process. The leader has its own Tokio runtime, which is
//! shut down to simulate the exit.

use tokio::runtime::{Builder, Runtime};

use crate::support::{Host, TestCluster, eventually, node, put, wait_until_leader};

fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

#[test]
fn exited_leader_is_replaced_before_its_lease_expires() {
    let (leader_runtime, follower_runtime) = (runtime(), runtime());
    // The election timeout is longer than the test's own timeout, so only a fast failover can pass.
    let mut cluster = TestCluster::with_long_leases();
    // Voters campaign a quarter of this apart. If a round of voting took longer than that, they would
    // split the vote and wait for the election timeout.
    cluster.timing.heartbeat_ms = 8_000;
    let initial_leader = leader_runtime.block_on(async {
        let initial_leader = cluster.start(1).await;
        initial_leader
            .member
            .init(node(1, &initial_leader.address))
            .await
            .unwrap();
        wait_until_leader(&initial_leader).await;
        initial_leader
    });
    follower_runtime.block_on(async {
        let hosts = cluster.grow(initial_leader, 3).await;
        wait_until_leader(&hosts[0]).await;
        // Retry, because the newly promoted voters may not have acknowledged the leader yet.
        while put(&hosts[0], "before", "1").await.is_err() {}
        // Stop all of the leader's tasks and sockets abruptly, as a process exit would.
        leader_runtime.shutdown_background();
        let mut followers = hosts[1..].iter();
        let is_leader = |host: &Host| host.member.view().leader == Some(host.member.id());
        eventually("another member is the leader", || {
            followers.clone().any(is_leader)
        })
        .await;
        let leader = followers.find(|host| is_leader(host)).unwrap();
        while put(leader, "after", "2").await.is_err() {}
    });
}
