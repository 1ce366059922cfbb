//! Measures the time from freezing or killing the leader to the next successful write, for
//! aegis-updates and for etcd, with the same client. `N` sets the number of attempts of each kind.

use std::time::Duration;

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::variables::env_number;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, interval, sleep};

use super::{TIMINGS, median};
use crate::etcd::unmanaged;
use crate::etcd::{client, releases};

/// Keeps the attempts below the API's rate limit.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(25);
const SIGNALS: [(&str, Signal); 2] = [("frozen", Signal::STOP), ("killed", Signal::KILL)];

/// Lets the cluster settle, and varies where in the heartbeat interval the leader stops. No request
/// may follow it, because a linearizable read sends a heartbeat.
async fn settle(attempt: u64) {
    sleep(Duration::from_millis(1_000 + attempt * 73 % 200)).await;
}

/// Starts a write at every interval without waiting for earlier ones, which may hang. Returns the
/// milliseconds until one succeeds.
async fn time_to_write<F: Future<Output = bool>>(write: impl Fn(usize) -> F) -> u64 {
    let (started, mut ticks) = (Instant::now(), interval(ATTEMPT_INTERVAL));
    let (mut writes, mut count) = (FuturesUnordered::new(), 0);
    while started.elapsed() < WAIT_TIMEOUT {
        tokio::select! {
            _ = ticks.tick() => {
                writes.push(write(count));
                count += 1;
            }
            Some(succeeded) = writes.next() => if succeeded {
                return started.elapsed().as_millis() as u64;
            }
        }
    }
    panic!("no write succeeded");
}

/// Returns the index of a member other than the leader. It alternates with `count`.
const fn survivor(leader: usize, count: usize) -> usize {
    (leader + 1 + count % 2) % 3
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask bench`"]
async fn ours() {
    let mut cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    for (mode, signal) in SIGNALS {
        let mut samples = Vec::new();
        for attempt in 0..env_number("N").unwrap_or(11) {
            wait_for(WAIT_TIMEOUT, "the status is OK", async || {
                stage::run_cli(&cluster, "n1", &["status", "--check"])
                    .await
                    .status
                    .success()
                    .then_some(())
            })
            .await;
            let name = cluster.leader().await.unwrap();
            let leader = cluster.names().iter().position(|it| *it == name).unwrap();
            settle(attempt).await;
            stage::signal(cluster.hosts[leader].daemon_pid().unwrap(), signal);
            let api = &cluster.api;
            let write = async |count| {
                let body = json!({ "id": format!("{mode}-{attempt}-{count}"), "role": "viewer" });
                let member = &api.members[survivor(leader, count)];
                let response = api
                    .request(member, "POST", "/tokens", Some(&body), None)
                    .await;
                response.is_ok_and(|response| response.status.is_success())
            };
            samples.push(time_to_write(&write).await);
            cluster.hosts[leader].kill().await.unwrap();
            cluster.start_and_wait(&name).await;
        }
        println!("samples: aegis-updates {mode} {samples:?} ms");
        println!("measure write_outage: {mode}_ms={}", median(samples));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask bench`"]
async fn etcd() {
    let [_, release] = releases();
    let (_network, mut etcd) = unmanaged::start(&release).await;
    for (mode, signal) in SIGNALS {
        let mut samples = Vec::new();
        for attempt in 0..env_number("N").unwrap_or(11) {
            let (leader, _) = client::leader(&etcd.addresses).await;
            settle(attempt).await;
            stage::signal(etcd.pid(leader), signal);
            let write = |count| {
                client::put(
                    &etcd.addresses[survivor(leader, count)],
                    attempt,
                    WAIT_TIMEOUT,
                )
            };
            samples.push(time_to_write(write).await);
            etcd.stop_member(leader, Signal::KILL).await;
            etcd.start_member(leader, &release.path);
        }
        println!("samples: etcd {mode} {samples:?} ms");
        println!("measure write_outage: {mode}_ms={}", median(samples));
    }
}
