//! Background activity for some rounds: state snapshots under writes, and repeated invalidation of
//! a cached value. A state snapshot is a digest of the cluster state that a majority signs. While
//! it is open, a write fence rejects writes with HTTP 423.
//!
//! The responses are only recorded here, as events of the round's trace, and are checked later.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_api::snapshots::{SnapshotStatus, Snapshots};
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_testbed::api::{self, Api};
use aegis_updates_testbed::clock::Clock;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::secrets::Secrets;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::trace::TraceEvent;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::snapshots::write;

/// Slow enough to leave most of the administrator's rate limit to the round's monitors.
const INTERVAL: Duration = Duration::from_millis(1_000);

pub struct BackgroundActivity {
    stop: DropGuard,
    snapshots: JoinHandle<Vec<TraceEvent>>,
    cache: JoinHandle<Vec<TraceEvent>>,
}

impl BackgroundActivity {
    pub fn start(cluster: &Cluster, plan: PlanId) -> Self {
        let (api, stop) = (&cluster.api, CancellationToken::new());
        Self {
            snapshots: tokio::spawn(snapshots(api.clone(), plan, stop.clone())),
            cache: tokio::spawn(cache(api.clone(), plan, cluster.tools.clock, stop.clone())),
            stop: stop.drop_guard(),
        }
    }

    /// Stops the activity, and removes the approval requirement that `approvals` set up for this
    /// round. Returns the recorded responses and the result of a search for leaked secrets.
    pub async fn finish(self, cluster: &Cluster) -> Vec<TraceEvent> {
        drop(self.stop);
        let mut events = self.snapshots.await.unwrap();
        events.extend(self.cache.await.unwrap());
        super::approvals::remove_scope(cluster).await;
        events.extend(Secrets::collect(cluster).search(cluster).await.unwrap());
        events
    }
}

/// Returns the name under which a trace event is counted in the coverage table.
pub fn coverage_name(event: &TraceEvent) -> Option<&'static str> {
    match event {
        TraceEvent::Fence { .. } => Some("fences"),
        TraceEvent::TokenRequested { status: 423, .. } => Some("fenced_writes"),
        TraceEvent::CacheInvalidated { .. } => Some("invalidations"),
        TraceEvent::CacheServed { .. } => Some("cached_values"),
        TraceEvent::SecretSearch { .. } => Some("searches_for_secrets"),
        _ => None,
    }
}

/// Sends a request, and returns the body if it succeeds. Requests to a faulty member may fail.
async fn try_request(
    api: &Api,
    member: &str,
    method: &str,
    path: &str,
    body: Option<Value>,
) -> Option<Value> {
    let response = api
        .request(member, method, path, body.as_ref(), None)
        .await
        .ok()?;
    response.status.is_success().then_some(response.body)
}

/// Proposes snapshots at each member in turn while writing to all of them. Leaves no snapshot open,
/// unless a write fence is stuck.
async fn snapshots(api: Api, plan: PlanId, stop: CancellationToken) -> Vec<TraceEvent> {
    let (mut events, mut fences, mut stopping_since) = (Vec::new(), BTreeMap::new(), None);
    for (iteration, member) in api.members.iter().cycle().enumerate() {
        // Record the log index of each snapshot's fence. When stopping, cancel the open snapshots.
        let listing = try_request(&api, member, "GET", "/snapshots", None).await;
        let listing = listing.map(|listing| api::parse::<Snapshots>(listing).unwrap());
        let is_idle = listing.as_ref().is_some_and(|listing| listing.pending == 0);
        for open_snapshot in listing.into_iter().flat_map(|listing| listing.snapshots) {
            fences.extend(open_snapshot.index.map(|index| (open_snapshot.id, index)));
            if stop.is_cancelled() && open_snapshot.status == SnapshotStatus::Waiting {
                try_request(
                    &api,
                    member,
                    "DELETE",
                    &format!("/snapshots/{}", open_snapshot.id),
                    None,
                )
                .await;
            }
        }
        // While running, write to every member, and propose a snapshot if none is open. When
        // stopping, exit once none is open.
        if !stop.is_cancelled() {
            let proposal = async {
                if is_idle {
                    try_request(&api, member, "POST", "/snapshots", Some(json!({}))).await;
                }
            };
            let members = api.members.iter().enumerate();
            let writes = members.map(|(host, address)| {
                write(&api, address, format!("w-{plan}-{iteration}-{host}"))
            });
            let ((), written) = tokio::join!(proposal, join_all(writes));
            events.extend(written.into_iter().flatten());
        } else if is_idle
            || stopping_since.get_or_insert_with(Instant::now).elapsed() > WAIT_TIMEOUT
        {
            break;
        }
        stop.run_until_cancelled(sleep(INTERVAL)).await;
        // The sleep above returns at once when stopping, so this one limits the polling rate.
        sleep(INTERVAL / 10).await;
    }
    let fences = fences.into_iter();
    events.extend(fences.map(|(snapshot, index)| TraceEvent::Fence { snapshot, index }));
    events
}

/// Repeatedly caches a value on every member, invalidates it through one, and reads it before and
/// after. An epoch is a version number: an invalidation applies to values of an earlier epoch.
async fn cache(api: Api, plan: PlanId, clock: Clock, stop: CancellationToken) -> Vec<TraceEvent> {
    let (key, mut events) = (format!("row-{plan}"), Vec::new());
    let path = format!("/cache/{key}");
    let read_cached = async |member: &String| {
        let requested_us = clock.now_us();
        let cached = try_request(&api, member, "GET", &path, None).await?;
        let (member, key, epoch) = (member.clone(), key.clone(), cached["epoch"].as_u64()?);
        Some(TraceEvent::CacheServed {
            requested_us,
            member,
            key,
            epoch,
        })
    };
    for (epoch, member) in (2..).zip(api.members.iter().cycle()) {
        // The value is `old` in Base64. Its cache epoch precedes that of the invalidation below.
        let value = json!({ "value": "b2xk", "epoch": epoch - 1 });
        let members = api.members.iter();
        join_all(
            members.map(|address| try_request(&api, address, "PUT", &path, Some(value.clone()))),
        )
        .await;
        events.extend(read_cached(member).await);
        let invalidation = Some(json!({ "keys": [key], "epoch": epoch }));
        if try_request(&api, member, "POST", "/cache/invalidations", invalidation)
            .await
            .is_some()
        {
            let (at_us, key) = (clock.now_us(), key.clone());
            events.push(TraceEvent::CacheInvalidated { at_us, key, epoch });
        }
        let after = join_all(api.members.iter().map(&read_cached)).await;
        events.extend(after.into_iter().flatten());
        if stop.run_until_cancelled(sleep(INTERVAL)).await.is_none() {
            break;
        }
    }
    events
}
