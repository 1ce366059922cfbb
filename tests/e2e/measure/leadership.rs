//! Measures leadership transfers under writes (`handoff`), and counts unrequested elections under
//! load (`calm`).
//!
//! `N` sets the number of transfers. For `calm`, `MINUTES` sets the duration and `BUSY` the number
//! of threads that load the CPU.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::variables::env_number;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::writers::Writers;
use super::{CpuLoad, DiskLoad, TIMINGS, percentile};
use crate::outage_clients::principals;

/// Delay between two transfers.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure handoff`"]
async fn handoff() {
    let count = env_number("N").unwrap_or(100);
    let cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    let principals = principals(&cluster.api).await;
    let disk_load = DiskLoad::start(cluster.directory());
    let writers = Writers::start(&principals, &cluster.api.members);
    let (mut durations_ms, mut refused) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let leader = cluster.leader().await.unwrap();
        let names = cluster.names();
        let leader_index = names.iter().position(|name| *name == leader).unwrap();
        let target = &names[(leader_index + 1) % names.len()];
        let leader_address = cluster.host(&leader).unwrap().ports.api.address();
        let start = Instant::now();
        let body = json!({ "to": target });
        let response = cluster
            .api
            .request(
                &leader_address,
                "POST",
                "/cluster/leader",
                Some(&body),
                None,
            )
            .await;
        match response {
            Ok(response) if response.status.is_success() => {
                durations_ms.push(u64::try_from(start.elapsed().as_millis()).unwrap());
            }
            other => refused.push(format!("{other:?}")),
        }
        sleep(TRANSFER_INTERVAL).await;
    }
    let (outcome, rate) = writers.finish().await;
    durations_ms.sort_unstable();
    println!(
        "measure handoff: handoffs={} refused={} median_ms={} p99_ms={} calls={} rate={rate:.0}/s failed={} slowest_ms={} syncs={}",
        durations_ms.len(),
        refused.len(),
        percentile(&durations_ms, 0.5),
        percentile(&durations_ms, 0.99),
        outcome.calls,
        outcome.failed.len(),
        outcome.slowest.as_millis(),
        disk_load.syncs()
    );
    for line in refused.iter().chain(&outcome.failed).take(10) {
        println!("  {line}");
    }
    assert!(
        outcome.failed.is_empty(),
        "{} calls failed",
        outcome.failed.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure calm`"]
async fn calm() {
    let minutes = env_number("MINUTES").unwrap_or(30);
    let cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    let principals = principals(&cluster.api).await;
    let before = count_terms(&cluster).await;
    let disk_load = DiskLoad::start(cluster.directory());
    let writers = Writers::start(&principals, &cluster.api.members);
    let threads = env_number("BUSY").unwrap_or(0);
    let cpu_load = CpuLoad::start(threads);
    sleep(Duration::from_secs(60 * minutes)).await;
    drop(cpu_load);
    let (outcome, rate) = writers.finish().await;
    let elections = count_terms(&cluster).await - before;
    println!(
        "measure calm: minutes={minutes} busy={threads} elections={elections} calls={} rate={rate:.0}/s failed={} slowest_ms={} syncs={}",
        outcome.calls,
        outcome.failed.len(),
        outcome.slowest.as_millis(),
        disk_load.syncs()
    );
    for line in outcome.failed.iter().take(10) {
        println!("  {line}");
    }
    assert_eq!(elections, 0);
    assert!(
        outcome.failed.is_empty(),
        "{} calls failed",
        outcome.failed.len()
    );
}

/// Returns the number of Raft terms that have had a leader so far, according to the journal.
async fn count_terms(cluster: &Cluster) -> usize {
    let mut journal = Journal::new(cluster.api.clone());
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while journal.fetch_new().await.is_err() {
        assert!(Instant::now() < deadline, "the journal cannot be read");
    }
    let records = journal.records.iter();
    records
        .filter(|record| matches!(record.fact, Fact::TermOpened { .. }))
        .count()
}
