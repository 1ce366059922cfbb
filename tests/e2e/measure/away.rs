//! Measures how long a node is out of the load balancer's rotation during a roll (a rolling
//! update). The baseline is a manual update with the same waits: drain until no request is in
//! flight, stop, replace the binary, start, and wait for the same number of healthy responses.
//!
//! `N` sets the number of rolls. The output gives medians, except for `slowest_ms`. `own_ms` is the
//! daemon's overhead per node.

use std::fs;
use std::time::Duration;

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::deadlines::Deadlines;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_core::plans::strategy::OnNodeFailure;
use aegis_updates_host::process::count_active_connections;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::node::NodeSetup;
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::{http_client, scenarios, stage};
use reqwest::StatusCode;
use rustix::process::Signal;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{TIMINGS, env_number, percentile};

/// Much shorter than the durations being compared.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often the baseline counts connections, as if by running `ss`. The daemon checks about as
/// often.
const CONNECTIONS_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure away`"]
async fn away() {
    let cluster = stage::cluster_with(TIMINGS, &Recipe::healthy("1.0.0")).await;
    stage::observe(&cluster).await;
    let (mut rolled_ms, mut by_hand_ms) = (Vec::new(), Vec::new());
    for roll in 1..=env_number("N", 5) {
        let version = format!("1.{roll}.0");
        let (release, url) = cluster
            .publish(&Recipe::healthy(&version), &version)
            .await
            .unwrap();
        let body = scenarios::plan_body(&cluster, &release, &url, OnNodeFailure::RollbackNode);
        let plan = cluster.api.start_plan(&body, &version).await.unwrap();
        let [one, two, three] = [0, 1, 2].map(|host| time_out_of_rotation(&cluster.hosts[host]));
        let (one, two, three) = tokio::join!(one, two, three);
        rolled_ms.extend([one, two, three]);
        let path = format!("/plans/{plan}");
        wait_for(WAIT_TIMEOUT, "the roll ends", async || {
            let response = cluster.api.get(&path, WAIT_TIMEOUT).await.ok()?;
            (response["plan"]["status"] == json!("Completed")).then_some(())
        })
        .await;
        for _ in &cluster.hosts {
            by_hand_ms.push(time_manual_update(&version).await);
        }
    }
    let mut journal = Journal::new(cluster.api.clone());
    journal.fetch_new().await.unwrap();
    rolled_ms.sort_unstable();
    by_hand_ms.sort_unstable();
    println!(
        "measure away: n={} rolled_ms={} by_hand_ms={} slowest_ms={} own_ms={}",
        rolled_ms.len(),
        percentile(&rolled_ms, 0.5),
        percentile(&by_hand_ms, 0.5),
        percentile(&rolled_ms, 1.0),
        percentile(&overhead_ms(&journal), 0.5),
    );
}

/// Returns the daemon's overhead per updated node, sorted. It is the time spent between nodes and
/// in the steps that wait for neither clients nor the database.
fn overhead_ms(journal: &Journal) -> Vec<u64> {
    // Sum the intervals that start at an overhead record, and close the sum at each node's result.
    let (mut samples, mut node_overhead_ms, mut interval_start_ms) = (Vec::new(), 0, None);
    for record in &journal.records {
        let is_overhead = match &record.fact {
            Fact::StepEntered { step, .. } => {
                matches!(step, Step::Flushing | Step::BackingUp | Step::Swapping)
            }
            // The host has reported the node's result, so the time until the next step is overhead.
            Fact::Answered { .. } => true,
            _ => continue,
        };
        node_overhead_ms +=
            interval_start_ms.map_or(0, |interval_start_ms| record.at_ms - interval_start_ms);
        interval_start_ms = is_overhead.then_some(record.at_ms);
        if let Fact::Answered {
            answer: response, ..
        } = &record.fact
        {
            samples.extend(
                response
                    .eq_ignore_ascii_case("updated")
                    .then_some(node_overhead_ms),
            );
            node_overhead_ms = 0;
        }
    }
    samples.sort_unstable();
    samples
}

/// Waits for the host to leave and re-enter rotation, and returns the milliseconds in between.
async fn time_out_of_rotation(host: &Host) -> u64 {
    let wait_for_readiness = async |ready: bool| {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            let response =
                http_client::get(&host.ports.probes.address(), "/ready", WAIT_TIMEOUT).await;
            if matches!(response, Ok((StatusCode::OK, _))) == ready {
                return Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
        panic!("{} did not reach ready={ready}", host.name);
    };
    let drained_at = wait_for_readiness(false).await;
    let ready_at = wait_for_readiness(true).await;
    (ready_at - drained_at).as_millis() as u64
}

/// Runs the manual baseline on separate databases, and returns its duration in milliseconds.
async fn time_manual_update(version: &str) -> u64 {
    let Deadlines {
        health_interval,
        health_successes,
        ..
    } = Deadlines::default();
    // Start three databases. Only the first runs the old version.
    let directory = tempfile::tempdir().unwrap();
    let [installed, new] = ["database", "new"].map(|name| directory.path().join(name));
    for (path, version) in [(&installed, "1.0.0"), (&new, version)] {
        let recipe = Recipe::healthy(version);
        recipe.build(&reference_node(), path).await.unwrap();
    }
    let setups = NodeSetup::cluster(directory.path(), 3);
    let (setup, others) = setups.split_first().unwrap();
    let _others = others
        .iter()
        .map(|setup| setup.start(&new))
        .collect::<Vec<_>>();
    let mut node = setup.start_healthy(&installed).await;
    for other in others {
        other.wait_healthy().await;
    }
    // The timed part: drain, stop, replace, start, and wait for consecutive healthy responses.
    let drained_at = Instant::now();
    sleep(TIMINGS.drain_grace.as_duration()).await;
    while count_active_connections(setup.port.number).await.unwrap() > 0 {
        sleep(CONNECTIONS_POLL_INTERVAL).await;
    }
    node.signal(Signal::TERM);
    node.wait_for_exit(WAIT_TIMEOUT).await;
    fs::rename(&new, &installed).unwrap();
    let _node = setup.start(&installed);
    let mut successes = 0;
    while successes < health_successes {
        successes = if setup.is_healthy().await {
            successes + 1
        } else {
            0
        };
        if successes < health_successes {
            sleep(health_interval.as_duration()).await;
        }
    }
    drained_at.elapsed().as_millis() as u64
}
