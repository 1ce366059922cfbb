//! Tests fast failover: a leader whose process exits is replaced without waiting for the election
//! timeout.

use aegis_updates_raft::member::Timing;
use tokio::runtime::{Builder, Runtime};

use crate::support::{Host, World, eventually, leads, node, put};

/// The election timeout is longer than the test's own timeout, so only a fast failover can pass.
const PATIENT: Timing = Timing {
    heartbeat_ms: 100,
    election_min_ms: 60_000,
    election_max_ms: 90_000,
};

fn runtime() -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

#[test]
fn a_leader_whose_process_ends_is_replaced_before_its_lease_is_over() {
    let (leaving, staying) = (runtime(), runtime());
    let mut world = World::new();
    world.timing = PATIENT;
    let first = leaving.block_on(async {
        let first = world.start(1).await;
        first.member.init(node(1, &first.address)).await.unwrap();
        leads(&first).await;
        first
    });
    staying.block_on(async {
        let hosts = world.grow(first, 3).await;
        leads(&hosts[0]).await;
        // Retry, because the newly promoted voters may not have acknowledged the leader yet.
        while put(&hosts[0], "before", "it ends").await.is_err() {}
        // Stop all of the leader's tasks and sockets abruptly, as a process exit would.
        leaving.shutdown_background();
        let mut left = hosts[1..].iter();
        let has_lead = |host: &Host| host.member.view().leader == Some(host.member.id());
        eventually("another member is the leader", || {
            left.clone().any(has_lead)
        })
        .await;
        let leader = left.find(|host| has_lead(host)).unwrap();
        while put(leader, "after", "it ended").await.is_err() {}
    });
}
