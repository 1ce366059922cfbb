//! Tests state snapshots on real daemons under writes. In a state snapshot, the members compare
//! digests of their state at one log index.
//!
//! While they compute the digests, a write fence rejects changes to the operator-managed state with
//! HTTP 423. The tests record every write and check invariant I19: no fenced write takes effect,
//! and the fence is lifted in time.

mod crashes;
mod divergence;

use aegis_updates_api::snapshots::{Snapshot, Snapshots, StateSnapshotResponse};
use aegis_updates_core::base::ids::SnapshotId;
use aegis_updates_core::base::limits::FENCE_MAX;
use aegis_updates_testbed::api::{self, Api};
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::rules::write_fence;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::trace::{Trace, TraceEvent};
use serde_json::json;

/// Creates an administrator client that calls only this member and has its own rate limit.
async fn client_of(cluster: &Cluster, host: usize, name: &str) -> Api {
    let id = format!("{name}-{host}");
    let body = json!({ "role": "admin", "id": id });
    let created = cluster.api.post("/tokens", &body, &id, WAIT_TIMEOUT).await;
    Api {
        token: created.unwrap()["secret"].as_str().unwrap().to_owned(),
        members: vec![cluster.api.members[host].clone()],
    }
}

async fn clients(cluster: &Cluster, name: &str) -> [Api; 3] {
    let of = |host| client_of(cluster, host, name);
    [of(0).await, of(1).await, of(2).await]
}

/// Sends one write that is subject to the fence. Returns `None` if there was no response.
pub async fn write(api: &Api, member: &str, token: String) -> Option<TraceEvent> {
    let body = json!({ "role": "viewer", "id": token });
    let response = api
        .request(member, "POST", "/tokens", Some(&body), None)
        .await;
    let response = response.ok()?;
    let status = response.status.as_u16();
    assert_eq!(status == 423, response.body["code"] == "writer_fenced");
    Some(TraceEvent::TokenRequested { token, status })
}

async fn propose(api: &Api, key: &str) -> Snapshot {
    let response = api.post("/snapshots", &json!({}), key, WAIT_TIMEOUT).await;
    let proposed: StateSnapshotResponse = api::parse(response.unwrap()).unwrap();
    proposed.snapshot
}

async fn wait_for_end(api: &Api, id: SnapshotId) -> Snapshot {
    wait_for(WAIT_TIMEOUT, "the snapshot has ended", async || {
        let all: Snapshots = api::parse(api.get("/snapshots", WAIT_TIMEOUT).await.ok()?).unwrap();
        let mut all = all.snapshots.into_iter();
        all.find(|one| one.id == id && !one.status.is_open())
    })
    .await
}

fn fence_event(of: &Snapshot) -> TraceEvent {
    TraceEvent::Fence {
        snapshot: of.id,
        index: of.index.unwrap(),
    }
}

/// Checks the recorded writes and fences against the journal. Returns the longest fence's duration
/// in milliseconds.
async fn check_fences(cluster: &Cluster, events: Vec<TraceEvent>) -> u64 {
    let mut journal = Journal::new(cluster.api.clone());
    journal.fetch_new().await.unwrap();
    let mut trace = Trace {
        events,
        ..Trace::default()
    };
    trace.add_facts(&journal.records);
    assert_eq!(write_fence::check(&trace), Vec::<String>::new());
    let count_status = |wanted| {
        trace
            .token_requests()
            .filter(|(_, status)| *status == wanted)
            .count()
    };
    let longest = write_fence::longest_fence_ms(&trace);
    println!(
        "{} writes were acknowledged and {} fenced; the longest fence was up for {longest} ms of the \
         cluster's time, and one is due to come down after {FENCE_MAX}",
        count_status(201),
        count_status(423),
    );
    assert!(count_status(201) > 0 && count_status(423) > 0);
    longest
}
