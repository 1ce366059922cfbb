//! Tests that state snapshots detect a corrupted member, on three real daemons. In a state
//! snapshot, the members compare digests of their state while a write fence rejects writes with
//! HTTP 423.
//!
//! If one member's state has diverged, the snapshot commits and `status` names that member. If two
//! have diverged, no digest has a majority, so the fence stays up until it times out.

use std::time::Duration;

use aegis_updates_api::snapshots::SnapshotStatus;
use aegis_updates_model::base::limits::WRITE_BLOCK_MAX;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::trace::TraceEvent;
use futures_util::future::join_all;
use rocksdb::{DB, Options};
use tokio::time::sleep;

use super::{check_fences, clients, fence_event, propose, wait_for_end, write};

/// Each member receives `BATCH_COUNT` batches of `BATCH_SIZE` concurrent writes. The total equals
/// the burst that the rate limiter allows one API token.
const BATCH_COUNT: usize = 10;
const BATCH_SIZE: usize = 10;
/// Delay between writes while waiting for the fence to be lifted.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Corrupts a member's stored state: flips the bits of `mask` in the node name `n2`, in the row of
/// the scope (node group) `shop`. As with a memory error before the write, the store's checksums
/// stay valid.
async fn flip_state_bit(cluster: &mut Cluster, name: &str, mask: u8) {
    // The read ensures that this member has applied the scope before it stops.
    run_cli_ok(cluster, name, &["scope", "show", "shop"]).await;
    let host = cluster.host_mut(name).unwrap();
    host.stop().await.unwrap();
    {
        let (path, options) = (host.directory.join("updater/raft/db"), Options::default());
        let store = DB::open_cf(&options, &path, DB::list_cf(&options, &path).unwrap()).unwrap();
        let state = store.cf_handle("state").unwrap();
        let mut row = store.get_cf(&state, "scope/shop").unwrap().unwrap();
        let offset = row.windows(2).position(|name| name == b"n2").unwrap();
        row[offset + 1] ^= mask;
        store.put_cf(&state, "scope/shop", row).unwrap();
    }
    cluster.start_and_wait(name).await;
    run_cli_ok(cluster, name, &["scope", "show", "shop"]).await;
}

/// Sends a hundred writes that the fence must all reject, then keeps writing until one succeeds
/// (HTTP 201).
async fn write_until_fence_lifts(api: &Api, host: usize) -> Vec<TraceEvent> {
    let send_write = |number| write(api, &api.members[0], format!("w-{host}-{number}"));
    let mut events = Vec::new();
    for batch in 0..BATCH_COUNT {
        let requests = (0..BATCH_SIZE).map(|number| send_write(batch * BATCH_SIZE + number));
        events.extend(join_all(requests).await.into_iter().flatten());
    }
    let has_status = |event: &TraceEvent, expected_status| matches!(event, TraceEvent::TokenRequested { status, .. } if *status == expected_status);
    let fenced = events.iter().filter(|event| has_status(event, 423)).count();
    assert_eq!(fenced, BATCH_COUNT * BATCH_SIZE, "{events:?}");
    let mut number = events.len();
    wait_until(WAIT_TIMEOUT, "a write is acknowledged", async || {
        sleep(RETRY_INTERVAL).await;
        number += 1;
        events.extend(send_write(number).await);
        events.iter().any(|event| has_status(event, 201))
    })
    .await;
    let fenced = events.iter().filter(|event| has_status(event, 423)).count();
    println!("n{}: {fenced} writes were rejected with 423", host + 1);
    events
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn divergence_is_reported_and_write_fence_times_out() {
    let mut cluster = stage::cluster().await;
    let writers = clients(&cluster, "writer").await;
    // Store a row and corrupt it on n3 only. n1 and n2 still form a majority.
    run_cli_ok(&cluster, "n3", &["scope", "set", "shop", "--nodes", "n2"]).await;
    flip_state_bit(&mut cluster, "n3", 0b001).await;
    let first = propose(&cluster.api, "first").await;
    let first = wait_for_end(&cluster.api, first.id).await;
    assert_eq!(first.status, SnapshotStatus::Committed);
    wait_until(
        WAIT_TIMEOUT,
        "`status` reports that n3 has diverged",
        async || {
            let stdout =
                String::from_utf8(run_cli(&cluster, "n1", &["status"]).await.stdout).unwrap();
            let first = stdout.lines().next().unwrap_or_default();
            ["ATTENTION", "n3", "has diverged"]
                .iter()
                .all(|word| first.contains(word))
        },
    )
    .await;

    // Corrupt n2 differently. No two members agree now, so the next snapshot can end only by timing
    // out, although all are reachable.
    flip_state_bit(&mut cluster, "n2", 0b100).await;
    let second = propose(&cluster.api, "second").await;
    let writer_tasks = writers.iter().zip(0..);
    let writer_tasks = writer_tasks.map(|(api, host)| write_until_fence_lifts(api, host));
    let mut events = join_all(writer_tasks).await.concat();
    events.extend([fence_event(&first), fence_event(&second)]);
    let second = wait_for_end(&cluster.api, second.id).await;
    assert_eq!(second.status, SnapshotStatus::Aborted);
    // The fence stayed up for its whole timeout.
    assert!(check_fences(&cluster, events).await >= WRITE_BLOCK_MAX.0);
}
