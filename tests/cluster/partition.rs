//! Tests network partitions of a `TestCluster`, whose three real Raft members run in the test
//! process. The majority elects a new leader, and an isolated member responds to every request in
//! time and with an accurate error.
//!
//! Each write creates a token with a unique name, so that it can be looked up afterwards.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::{Consistency, StateRead};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_raft::member::Unavailable;
use aegis_updates_server::testing::{
    HostService as _, MemberService, MembershipAction, MembershipService as _,
    PlanningService as _, StateService as _, StatusService as _, WriteError,
};
use aegis_updates_testbed::support::paced_clock::pace_clock;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::support::{TestCluster, admin_call, create_token, eventually};

/// The write timeout plus a margin, on the paused clock.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(2_500);
/// The number of clients that are writing when the quorum is lost.
const CLIENTS: usize = 10;
/// The number of writes sent after the quorum is lost.
const REQUESTS: usize = 100;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_continues_when_leader_is_partitioned() {
    let cluster = TestCluster::with_three_voters().await;
    let old_leader = cluster.leader();
    let other = (old_leader + 1) % 3;
    cluster
        .write_at(old_leader, create_token("before"))
        .await
        .unwrap();
    cluster.partitions.isolate(cluster.members[old_leader].id());
    eventually("a write is accepted again", async || {
        // An attempt with an unknown outcome may have been applied, and retries are then rejected
        // as duplicates.
        let written = cluster.write_at(other, create_token("after")).await.is_ok();
        written || cluster.has_token(other, "after")
    })
    .await;
    let late_write = cluster
        .write_at(old_leader, create_token("at-the-old-leader"))
        .await;
    assert!(is_unavailable(&late_write), "{late_write:?}");
    cluster.partitions.heal();
    eventually("the old leader catches up", async || {
        let local = cluster
            .read_at(old_leader, Consistency::Local)
            .await
            .unwrap();
        local.state.tokens.contains_key("after")
    })
    .await;
    let state = cluster.read_at(old_leader, Consistency::Linearizable).await;
    let tokens = &state.unwrap().state.tokens;
    assert!(tokens.contains_key("before"));
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn isolated_leader_responds_in_time_and_reads_locally() {
    pace_clock();
    let cluster = TestCluster::with_three_voters().await;
    let leader = cluster.leader();
    check_isolated_member(cluster, leader).await;
}

#[tokio::test(start_paused = true)]
async fn isolated_follower_responds_in_time_and_reads_locally() {
    pace_clock();
    let cluster = TestCluster::with_three_voters().await;
    let follower = (cluster.leader() + 1) % 3;
    check_isolated_member(cluster, follower).await;
}

/// Isolates one member while clients write to it continuously, sends many more requests, and checks
/// each response against the state after the partition heals.
///
/// Each request gets its own task, as a connection does. Requests that share a task starve each
/// other.
async fn check_isolated_member(cluster: TestCluster, isolated: usize) {
    let cluster = Arc::new(cluster);
    // Start the writers, wait until the last has made progress, and then cut the member off from
    // both others.
    let (partition_signal, is_partitioned) = watch::channel(false);
    let writers = (0..CLIENTS).map(|client| {
        tokio::spawn(write_until_partitioned(
            cluster.clone(),
            isolated,
            client,
            is_partitioned.clone(),
        ))
    });
    let writers: Vec<_> = writers.collect();
    let progress_token = format!("busy-{}-5", CLIENTS - 1);
    eventually("the clients have made several writes", async || {
        cluster.has_token(isolated, &progress_token)
    })
    .await;
    for index in (0..3).filter(|index| *index != isolated) {
        cluster.partitions.isolate(cluster.members[index].id());
    }
    partition_signal.send_replace(true);

    // Every request that is sent after the partition must complete in time, and no write may
    // succeed.
    let late_writes = (0..REQUESTS).map(|number| {
        tokio::spawn(write(
            cluster.clone(),
            isolated,
            format!("after-{number}"),
            true,
        ))
    });
    let late_writes: Vec<_> = late_writes.collect();
    check_other_requests(&cluster, isolated).await;
    let mut attempts = Vec::new();
    for attempt in late_writes {
        let attempt = attempt.await.unwrap();
        assert!(
            attempt.response.is_err(),
            "written without quorum: {attempt:?}"
        );
        attempts.push(attempt);
    }
    for client in writers {
        attempts.extend(client.await.unwrap());
    }
    assert!(
        attempts.len() > REQUESTS && attempts.iter().any(|attempt| attempt.was_in_flight),
        "no request was in flight when the quorum was lost"
    );

    // A local read still works, and reports that it is stale.
    let local = cluster.read_at(isolated, Consistency::Local).await.unwrap();
    assert!(local.state.tokens.contains_key("busy-0-0"));
    assert!(local.stale_ms.is_some_and(|age| age >= 1_000), "{local:?}");
    // After healing, each response must be consistent with the final state.
    cluster.partitions.heal();
    let reading = read_with_retries(&cluster, isolated).await;
    for attempt in &attempts {
        attempt.check(reading.state.tokens.contains_key(&attempt.name));
    }
    Arc::into_inner(cluster)
        .expect("every task has ended")
        .shutdown()
        .await;
}

/// Checks that no other kind of request waits for a quorum longer than a write does.
async fn check_other_requests(cluster: &Arc<TestCluster>, isolated: usize) {
    let other_node = cluster.member_service((isolated + 1) % 3).identity().node;
    let mut requests = JoinSet::new();
    let timed = |description: &'static str,
                 send: fn(Arc<MemberService>, NodeName) -> BoxFuture<'static, ()>| {
        assert_in_time(
            description,
            send(
                cluster.members[isolated].member_service.clone(),
                other_node.clone(),
            ),
        )
    };
    requests.spawn(timed("a linearizable read", |service, _| {
        Box::pin(async move {
            let read = service.read(Consistency::Linearizable).await;
            let error = read.expect_err("there is no quorum");
            assert!(matches!(
                error,
                Unavailable::QuorumLost | Unavailable::NoLeader
            ));
        })
    }));
    requests.spawn(timed("a transfer", |service, other_node| {
        Box::pin(async move {
            let moved = service.transfer_leader(actor(), None, other_node).await;
            assert!(is_unavailable(&moved), "{moved:?}");
        })
    }));
    requests.spawn(timed("a demotion", |service, other_node| {
        Box::pin(async move {
            let action = MembershipAction::Demote;
            let demoted = service
                .change_member(actor(), None, other_node, action)
                .await;
            assert!(is_unavailable(&demoted), "{demoted:?}");
        })
    }));
    // An isolated leader serves `explain` and `hosts` from its own view. An isolated follower
    // cannot reach the leader.
    requests.spawn(timed("explain", |service, _| {
        Box::pin(async move {
            let error = service.explain().await.err();
            assert_ne!(error, Some(Unavailable::ShuttingDown));
        })
    }));
    requests.spawn(timed("the hosts", |service, _| {
        Box::pin(async move {
            assert_eq!(service.hosts().await.len(), 3);
        })
    }));
    while let Some(result) = requests.join_next().await {
        result.unwrap();
    }
}

fn actor() -> Principal {
    admin_call(create_token("x")).actor
}

/// A write and its response.
#[derive(Debug)]
struct Write {
    name: String,
    /// Whether the write completed after the partition began.
    was_in_flight: bool,
    response: Result<Reply, WriteError>,
}

impl Write {
    /// Checks the response against `is_present`: whether the write exists after the partition
    /// heals.
    fn check(&self, is_present: bool) {
        match &self.response {
            Ok(_) => assert!(is_present, "acknowledged and lost: {self:?}"),
            Err(WriteError::OutcomeUnknown) => {}
            Err(WriteError::NotWritten(Unavailable::QuorumLost | Unavailable::NoLeader)) => {
                assert!(
                    !is_present,
                    "reported as not written, but present: {self:?}"
                );
            }
            Err(other) => panic!("unexpected error: {other:?}"),
        }
    }
}

async fn write_until_partitioned(
    cluster: Arc<TestCluster>,
    index: usize,
    client: usize,
    is_partitioned: watch::Receiver<bool>,
) -> Vec<Write> {
    let mut attempts = Vec::new();
    while !*is_partitioned.borrow() {
        let name = format!("busy-{client}-{}", attempts.len());
        let mut attempt = write(cluster.clone(), index, name, false).await;
        attempt.was_in_flight = *is_partitioned.borrow();
        attempts.push(attempt);
    }
    attempts
}

async fn write(
    cluster: Arc<TestCluster>,
    index: usize,
    name: String,
    was_in_flight: bool,
) -> Write {
    let response = assert_in_time(&name, cluster.write_at(index, create_token(&name))).await;
    Write {
        name,
        was_in_flight,
        response,
    }
}

async fn assert_in_time<T>(description: &str, request: impl Future<Output = T>) -> T {
    let started_at = Instant::now();
    let response = request.await;
    let duration = started_at.elapsed();
    assert!(
        duration <= RESPONSE_TIME_MAX,
        "{description} took {duration:?}"
    );
    response
}

fn is_unavailable(response: &Result<Reply, WriteError>) -> bool {
    matches!(
        response,
        Err(
            WriteError::NotWritten(Unavailable::QuorumLost | Unavailable::NoLeader)
                | WriteError::OutcomeUnknown
        )
    )
}

async fn read_with_retries(cluster: &TestCluster, index: usize) -> StateRead {
    let mut reading = None;
    eventually("a linearizable read succeeds again", async || {
        reading = cluster.read_at(index, Consistency::Linearizable).await.ok();
        reading.is_some()
    })
    .await;
    reading.unwrap()
}
