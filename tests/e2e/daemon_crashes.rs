//! Tests that killing daemons and supervisors affects neither the databases nor their clients. A
//! supervisor is the separate aegis-updates process that runs a host's database.

use std::ops::Range;
use std::time::Duration;

use aegis_updates_testbed::balancer::Balancer;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::cleanup::processes_under;
use aegis_updates_testbed::load::{self, Load, Log, Outcome, RequestKind, RequestRecord};
use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::scenario_run::{CONNECTIONS, RATE_MIN_PER_S, start_load};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use aegis_updates_testbed::variables::env_number;
use rustix::process::{Pid, Signal, kill_process};

const KILL_COUNT: u32 = 20;
/// Default time with all daemons down. Longer than any election, lease or health sample age. Set
/// `HOLD_SECS=60` for a longer run.
const DEFAULT_DOWNTIME: Duration = Duration::from_secs(20);
const DOWNTIME_VARIABLE: &str = "HOLD_SECS";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn database_survives_repeated_daemon_kills() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let before = observer.observations().running("n2").unwrap().instance;
    let (_balancer, load) = start_traffic(&cluster).await;
    let clock = cluster.tools.clock;
    let mut intervals = Vec::new();
    for _ in 0..KILL_COUNT {
        let died_us = clock.now_us();
        cluster.kill_daemon("n2").await;
        wait_for_more_requests(&load).await;
        let started_us = clock.now_us();
        cluster.start_and_wait("n2").await;
        wait_for_more_requests(&load).await;
        intervals.extend([died_us..started_us, started_us..clock.now_us()]);
    }
    let log = load.finish().await;
    assert_nothing_failed(&cluster, &log).await;
    // n2's database must have received writes in every interval, whether its daemon was down or up.
    let count_writes = |span: &Range<u64>| {
        let is_write_in_interval = |sent: &&RequestRecord| {
            sent.kind == RequestKind::Write
                && sent.backend.as_deref() == Some("n2")
                && span.contains(&sent.start_us)
        };
        log.sent.iter().filter(is_write_in_interval).count()
    };
    let writes: Vec<usize> = intervals.iter().map(count_writes).collect();
    println!("writes to n2 per interval, with its daemon alternately down and up: {writes:?}");
    assert!(
        writes.iter().all(|writes| *writes > 0),
        "the database received no write in one of the intervals: {writes:?}"
    );
    let observations = observer.finish().await;
    assert_eq!(
        observations.running("n2").map(|process| process.instance),
        Some(before)
    );
    assert_eq!(cluster.host("n2").unwrap().daemon_starts, KILL_COUNT + 1);
}

/// Returns whether the process is a daemon or a supervisor, which share one binary.
fn is_updater_process(pid: &u32) -> bool {
    let program = std::fs::read_link(format!("/proc/{pid}/exe"));
    program.is_ok_and(|path| path.ends_with("aegis-updates"))
}

/// Stops a host's daemon and supervisor ten times, alternating between SIGKILL and SIGTERM.
#[tokio::test(flavor = "multi_thread")]
async fn database_survives_daemon_and_supervisor_kills() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let before = observer.observations().running("n2").unwrap().instance;
    let (_balancer, load) = start_traffic(&cluster).await;
    for signal in [Signal::KILL, Signal::TERM].repeat(5) {
        let directory = cluster.host("n2").unwrap().directory.clone();
        let updater_pids = wait_for(WAIT_TIMEOUT, "the database has a supervisor", async || {
            let pids = processes_under(&directory)
                .into_iter()
                .filter(is_updater_process);
            Some(pids.collect::<Vec<u32>>()).filter(|updater_pids| updater_pids.len() > 1)
        })
        .await;
        for pid in updater_pids {
            let pid = Pid::from_raw(pid.cast_signed()).unwrap();
            // A short-lived helper process may already have exited.
            let _ = kill_process(pid, signal);
        }
        cluster.stop_daemon("n2").await;
        wait_for_more_requests(&load).await;
        cluster.start_and_wait("n2").await;
    }
    assert_nothing_failed(&cluster, &load.finish().await).await;
    let observations = observer.finish().await;
    assert_eq!(
        observations.running("n2").map(|process| process.instance),
        Some(before)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn traffic_continues_while_all_daemons_are_down() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let (balancer, load) = start_traffic(&cluster).await;
    for name in cluster.names() {
        cluster.kill_daemon(&name).await;
    }
    let downtime = env_number(DOWNTIME_VARIABLE).map_or(DEFAULT_DOWNTIME, Duration::from_secs);
    let clock = cluster.tools.clock;
    let from_us = clock.now_us();
    let to_us = from_us + u64::try_from(downtime.as_micros()).unwrap();
    let is_over = async || clock.now_us() >= to_us;
    wait_until(downtime * 2, "the time without daemons is over", is_over).await;
    assert_eq!(balancer.in_rotation().len(), 3);
    for name in cluster.names() {
        cluster.start_daemon(&name).unwrap();
    }
    for name in cluster.names() {
        cluster.wait_for_api(&name).await.unwrap();
    }
    wait_for_more_requests(&load).await;
    let log = load.finish().await;
    assert_nothing_failed(&cluster, &log).await;
    let during_downtime = |sent: &&RequestRecord| sent.start_us >= from_us && sent.end_us < to_us;
    let completed_requests = log.sent.iter().filter(during_downtime).count();
    let rate = completed_requests as f64 / downtime.as_secs_f64();
    println!(
        "all daemons down for {downtime:?} ({DOWNTIME_VARIABLE} sets it): {completed_requests} requests on {CONNECTIONS} connections, {rate:.0}/s, 0 failed"
    );
    assert!(rate >= RATE_MIN_PER_S, "only {rate:.0} requests a second");
    let observations = observer.finish().await;
    assert_eq!(
        observations.processes.len(),
        3,
        "{:#?}",
        observations.processes
    );
    // The only events are the three backends entering rotation at the start.
    assert!(balancer.events().len() == 3, "{:#?}", balancer.events());
}

/// Waits for enough further requests that each database receives some.
async fn wait_for_more_requests(load: &Load) {
    let sent = load.sent();
    let has_more = async || load.sent() > sent + 60;
    wait_until(WAIT_TIMEOUT, "more requests have been sent", has_more).await;
}

/// Starts a balancer in front of the databases, and a load through it.
async fn start_traffic(cluster: &Cluster) -> (Balancer, Load) {
    let balancer = cluster.start_balancer().await.unwrap();
    let load = start_load(cluster, &balancer, "bystander", load::WRITE_EVERY).await;
    (balancer, load.unwrap())
}

/// Asserts that no request failed and no acknowledged write was lost.
async fn assert_nothing_failed(cluster: &Cluster, log: &Log) {
    let failed: Vec<String> = log
        .sent
        .iter()
        .filter(|sent| matches!(sent.outcome, Outcome::Failed { .. }))
        .map(ToString::to_string)
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
    let read = read_back(&log.acknowledged, &cluster.databases()).await;
    assert!(read.lost.is_empty(), "{:#?}", read.lost);
    assert!(read.checked > 0);
}
