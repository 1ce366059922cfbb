//! Tests state snapshots on three real daemons under writes, and holds the helpers that the tests
//! share. In a state snapshot, the members compare digests of their state at one log index.
//!
//! While they compute the digests, a write fence rejects configuration changes, such as creating an
//! API token, with HTTP 423. The tests record every write and check that no rejected write takes
//! effect, and that the fence is lifted within `WRITE_BLOCK_MAX`.

mod crashes;
mod divergence;

use aegis_updates_api::snapshots::{Snapshot, Snapshots, StateSnapshotResponse};
use aegis_updates_model::base::ids::SnapshotId;
use aegis_updates_model::base::limits::WRITE_BLOCK_MAX;
use aegis_updates_testbed::api::{self, Api};
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::rules::write_fence;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::trace::{Trace, TraceEvent};
use serde_json::json;

/// Creates an administrator client that calls only this member and has its own rate limit.
async fn create_client(cluster: &Cluster, host: usize, name: &str) -> Api {
    let id = format!("{name}-{host}");
    let body = json!({ "role": "admin", "id": id });
    let created = cluster.api.post("/tokens", &body, &id, WAIT_TIMEOUT).await;
    Api {
        token: created.unwrap()["secret"].as_str().unwrap().to_owned(),
        members: vec![cluster.api.members[host].clone()],
    }
}

/// Creates one administrator client for each member.
async fn clients(cluster: &Cluster, name: &str) -> [Api; 3] {
    let create_for_host = |host| create_client(cluster, host, name);
    [
        create_for_host(0).await,
        create_for_host(1).await,
        create_for_host(2).await,
    ]
}

/// Sends one write that is subject to the fence: it creates an API token with the ID `token_id`.
/// Returns `None` if there was no response.
pub async fn write(api: &Api, member: &str, token_id: String) -> Option<TraceEvent> {
    let body = json!({ "role": "viewer", "id": token_id });
    let response = api
        .request(member, "POST", "/tokens", Some(&body), None)
        .await;
    let response = response.ok()?;
    let status = response.status.as_u16();
    assert_eq!(status == 423, response.body["code"] == "writer_fenced");
    Some(TraceEvent::TokenRequested {
        token: token_id,
        status,
    })
}

/// Starts a state snapshot.
async fn propose(api: &Api, idempotency_key: &str) -> Snapshot {
    let response = api
        .post("/snapshots", &json!({}), idempotency_key, WAIT_TIMEOUT)
        .await;
    let proposed: StateSnapshotResponse = api::parse(response.unwrap()).unwrap();
    proposed.snapshot
}

/// Waits until the snapshot is committed or aborted.
async fn wait_for_end(api: &Api, id: SnapshotId) -> Snapshot {
    wait_for(WAIT_TIMEOUT, "the snapshot has ended", async || {
        let listing: Snapshots =
            api::parse(api.get("/snapshots", WAIT_TIMEOUT).await.ok()?).unwrap();
        let mut listing = listing.snapshots.into_iter();
        listing.find(|snapshot| snapshot.id == id && !snapshot.status.is_open())
    })
    .await
}

/// Returns the trace event that records the log index of the snapshot's fence.
fn fence_event(snapshot: &Snapshot) -> TraceEvent {
    TraceEvent::Fence {
        snapshot: snapshot.id,
        index: snapshot.index.unwrap(),
    }
}

/// Checks the recorded writes and fences against the journal. Returns the longest fence's duration
/// in milliseconds.
async fn check_fences(cluster: &Cluster, events: Vec<TraceEvent>) -> u64 {
    let journal = Journal::read(&cluster.api).await.unwrap();
    let mut trace = Trace {
        events,
        ..Trace::default()
    };
    trace.add_facts(&journal.records);
    assert_eq!(write_fence::check(&trace), Vec::<String>::new());
    let count_status = |expected_status| {
        trace
            .token_requests()
            .filter(|(_, status)| *status == expected_status)
            .count()
    };
    let longest = write_fence::longest_fence_ms(&trace);
    println!(
        "{} writes were acknowledged and {} fenced; the longest fence lasted {longest} ms of cluster time, with a timeout of {WRITE_BLOCK_MAX}",
        count_status(201),
        count_status(423),
    );
    assert!(count_status(201) > 0 && count_status(423) > 0);
    longest
}
