//! Tests a loss of Raft quorum while one node is `Updated` and the next node's database is stopped
//! for its update. The other two daemons are killed or frozen.
//!
//! The stopped database must return to service without a quorum. Afterwards the plan rolls back if
//! the outage outlasted the grace period, and continues otherwise.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::observations::Health;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::{http_client, stage};
use hyper::StatusCode;
use rustix::process::Signal;
use tokio::time::Instant;

use crate::outage_clients::{CallTarget, Callers, principals};
use crate::roll_tracker::{NodeOrder, Roll, assert_all_run};

/// How long the old release takes to exit after closing its port. This keeps the database down long
/// enough for the test to start its clients and then the outage.
const STOP_MS: u64 = 2_000;
/// The length of the short outage.
const SHORT_OUTAGE: Duration = Duration::from_secs(5);
/// The grace period for the short outage. It leaves room for slow daemon starts and elections.
const SHORT_OUTAGE_GRACE: Millis = Millis(60_000);
/// The minimum time by which the long outage exceeds the grace period.
const LONG_OUTAGE_MARGIN: Duration = Duration::from_secs(2);

/// How daemons are taken down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    Killed,
    Frozen,
}

/// The length of the outage relative to the quorum-loss grace period.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    Longer,
    Shorter,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn long_outage_of_killed_daemons_rolls_back() {
    run_outage(StopMode::Killed, Outage::Longer).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn roll_survives_short_outage_of_killed_daemons() {
    run_outage(StopMode::Killed, Outage::Shorter).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn long_outage_of_frozen_daemons_rolls_back() {
    run_outage(StopMode::Frozen, Outage::Longer).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn roll_survives_short_outage_of_frozen_daemons() {
    run_outage(StopMode::Frozen, Outage::Shorter).await;
}

async fn run_outage(mode: StopMode, outage: Outage) {
    let mut timings = Timings::DEMO;
    if outage == Outage::Shorter {
        timings.quorum_loss_grace = SHORT_OUTAGE_GRACE;
    }
    let old = Recipe::faulty("1.0.0", &format!("slow-stop={STOP_MS}"));
    let mut cluster = stage::cluster_with(timings, &old).await;
    let observer = stage::observe(&cluster).await;
    let principals = principals(&cluster.api).await;
    // Roll until the second node's database is down, with API clients calling that node's daemon.
    let mut roll = Roll::begin(&cluster).await;
    let order = roll.until_second_enters(Step::Restarting).await;
    let updating = order.updating.clone();
    let callers = Callers::start(&principals, &call_target(&cluster, &roll, &order));
    wait_until(
        WAIT_TIMEOUT,
        "the database being updated is down",
        async || !is_healthy(&observer, &updating),
    )
    .await;
    let min_responses = callers.completed_count() + 20;
    wait_until(WAIT_TIMEOUT, "the clients receive responses", async || {
        callers.completed_count() >= min_responses
    })
    .await;

    // Take down the other two daemons. The remaining host must bring its database back on its own.
    let others = [order.updated.clone(), order.last.clone()];
    let identities = others.each_ref().map(|name| observer.instance(name));
    let lost_at = Instant::now();
    stop_daemons(&mut cluster, &others, mode).await;
    assert!(
        !is_healthy(&observer, &updating),
        "the database was up again before the quorum was lost"
    );
    let recovery_time =
        wait_until_serving(&cluster, &observer, &updating, &roll.new.version, lost_at).await;
    let grace = cluster.tools.timings.quorum_loss_grace.as_duration();
    let outage_length = match outage {
        Outage::Longer => grace + LONG_OUTAGE_MARGIN,
        Outage::Shorter => SHORT_OUTAGE,
    };
    wait_until(WAIT_TIMEOUT, "the outage is over", async || {
        lost_at.elapsed() >= outage_length
    })
    .await;
    assert_eq!(
        others.each_ref().map(|name| observer.instance(name)),
        identities,
        "a database was restarted while its daemon was down"
    );
    // Restore the quorum.
    let restored_at = Instant::now();
    resume_daemons(&mut cluster, &others, mode).await;
    let calls = callers.finish().await;
    println!(
        "{mode:?}, {outage:?}: the database being updated served {recovery_time:?} after the loss, which lasted {:?}",
        restored_at - lost_at
    );

    // Check the plan's result, the database starts and the clients' responses.
    let (expected, release) = match outage {
        Outage::Longer => ("RolledBack", roll.old.clone()),
        Outage::Shorter => ("Completed", roll.new.clone()),
    };
    roll.assert_ends_as(expected).await;
    let losses = roll.quorum_losses();
    let expected = usize::from(outage == Outage::Longer);
    assert_eq!(losses.len(), expected, "{losses:?}");
    assert_all_run(&cluster, &observer, &release).await;
    if outage == Outage::Longer {
        let path = format!("/plans/{}", roll.plan);
        let response = cluster.get(&path).await;
        // `turned_for` is the API's name for the cause of a rollback.
        assert_eq!(response["plan"]["turned_for"], "quorum_lost");
    }
    assert_start_counts(&observer, roll.from_ms, &order, outage);
    calls.check(lost_at, restored_at, &token_names(&cluster).await);
}

/// Asserts each database's start count: one for an update and one for a rollback. The last node was
/// untouched when the quorum was lost.
fn assert_start_counts(observer: &Observer, from_ms: u64, order: &NodeOrder, outage: Outage) {
    let observations = observer.observations();
    let expected = match outage {
        Outage::Longer => [2, 2, 0],
        Outage::Shorter => [1, 1, 1],
    };
    let names = [&order.updated, &order.updating, &order.last];
    let start_counts = names.map(|name| observations.starts(name, from_ms));
    assert_eq!(start_counts, expected, "{:#?}", observations.processes);
}

fn call_target(cluster: &Cluster, roll: &Roll, order: &NodeOrder) -> CallTarget {
    CallTarget {
        member: cluster.host(&order.updating).unwrap().ports.api.address(),
        plan: roll.plan.to_string(),
        node: order.last.clone(),
        body: roll.body.clone(),
    }
}

pub async fn stop_daemons(cluster: &mut Cluster, names: &[String], mode: StopMode) {
    let pids = names
        .iter()
        .map(|name| cluster.host(name).unwrap().daemon_pid().unwrap());
    let signal = match mode {
        StopMode::Killed => Signal::KILL,
        StopMode::Frozen => Signal::STOP,
    };
    pids.collect::<Vec<_>>()
        .into_iter()
        .for_each(|pid| stage::signal(pid, signal));
    if mode == StopMode::Killed {
        for name in names {
            cluster.kill_daemon(name).await;
        }
    }
}

pub async fn resume_daemons(cluster: &mut Cluster, names: &[String], mode: StopMode) {
    for name in names {
        match mode {
            StopMode::Killed => cluster.start_daemon(name).unwrap(),
            StopMode::Frozen => {
                let pid = cluster.host(name).unwrap().daemon_pid().unwrap();
                stage::signal(pid, Signal::CONT);
            }
        }
    }
    for name in names {
        cluster.wait_for_api(name).await.unwrap();
    }
}

/// Waits until the database is healthy on `version` and its host
/// reports ready. Returns the time from `lost_at` until it was healthy.
async fn wait_until_serving(
    cluster: &Cluster,
    observer: &Observer,
    name: &str,
    version: &str,
    lost_at: Instant,
) -> Duration {
    let wanted = Health::Healthy {
        version: version.to_owned(),
    };
    wait_until(
        WAIT_TIMEOUT,
        "the database being updated serves again",
        async || observer.observations().health_at(name, u64::MAX) == Some(&wanted),
    )
    .await;
    let recovery_time = lost_at.elapsed();
    wait_for_ready_status(cluster, name, StatusCode::OK, WAIT_TIMEOUT).await;
    recovery_time
}

/// Waits until the host's `/ready` endpoint returns this status.
pub async fn wait_for_ready_status(
    cluster: &Cluster,
    name: &str,
    expected_status: StatusCode,
    timeout: Duration,
) {
    let probe = cluster.host(name).unwrap().ports.probes.address();
    wait_until(
        timeout,
        &format!("{name} reports {expected_status}"),
        async || {
            let response = http_client::get(&probe, "/ready", WAIT_TIMEOUT).await;
            matches!(response, Ok((status, _)) if status == expected_status)
        },
    )
    .await;
}

/// Checks the latest health sample, which `u64::MAX` selects.
fn is_healthy(observer: &Observer, name: &str) -> bool {
    let observations = observer.observations();
    matches!(
        observations.health_at(name, u64::MAX),
        Some(Health::Healthy { .. })
    )
}

async fn token_names(cluster: &Cluster) -> BTreeSet<String> {
    let body = wait_for(WAIT_TIMEOUT, "the tokens are listed", async || {
        cluster.api.get("/tokens", WAIT_TIMEOUT).await.ok()
    })
    .await;
    let entries = body["tokens"].as_array().unwrap().iter();
    entries
        .map(|token| token["id"].as_str().unwrap().to_owned())
        .collect()
}
