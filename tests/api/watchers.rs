//! Measures how much the Raft log's write throughput drops while CLI clients and web pages watch a
//! plan. It uses a `Rig`, one real Raft member in the test process. Run it with
//! `cargo xtask measure watchers`. Also tests where the journal of one plan starts.

use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, QuarantineRelease, RevokeToken};
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_testbed::in_process::fixtures::{PLAN, spec, submission, token};
use aegis_updates_testbed::in_process::rig::{ME, Rig};
use futures_util::future::join_all;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::client_rejections::ApiRequest;

const NODES: u64 = 1_000;
/// The loads to measure, as pairs of CLI watchers and open web pages.
const LOADS: [(usize, usize); 4] = [(0, 0), (1, 0), (100, 0), (0, 100)];
/// Every round measures every load, so that a slow period on the machine affects them equally.
const ROUNDS: usize = 5;
/// The number of concurrent writers.
const WRITERS: usize = 64;
/// The number of create-and-revoke pairs that each client appends.
const PAIRS_PER_WRITER: usize = 40;
/// The paths that an open web page polls during a roll.
const PAGE_PATHS: [&str; 2] = ["/summary", "/journal?order=newest&limit=100&plan=p-1"];
const PAGE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time for all watchers to connect before a measurement starts.
const CONNECT_DELAY: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement: `cargo xtask measure watchers`"]
async fn watchers() {
    let rig = Rig::with_nodes(NODES).await;
    rig.create_plan(spec(None, Strategy::default())).await;
    rig.execute_plan().await;
    // Print the mean latency of each request that the web page sends.
    for path in PAGE_PATHS {
        let started = Instant::now();
        for _ in 0..20 {
            ApiRequest::get(path).send(&rig.api).await;
        }
        println!("{path} takes {:?}", started.elapsed() / 20);
    }
    // Measure the write rate under each load, and then print the medians.
    let mut rates = LOADS.map(|_| Vec::new());
    for round in 0..ROUNDS {
        for (watchers, rates) in LOADS.iter().zip(&mut rates) {
            let newest = rig.state().head.journal.last_index;
            let watcher_tasks = spawn_watchers(&rig, *watchers, newest);
            sleep(CONNECT_DELAY).await;
            rates.push(measure_write_rate(&rig).await);
            drop(watcher_tasks);
        }
        println!("round {round}: {rates:.0?}");
    }
    for ((watchers, pages), rates) in LOADS.iter().zip(&mut rates) {
        rates.sort_unstable_by(f64::total_cmp);
        let median = rates[ROUNDS / 2];
        println!(
            "measure watchers: nodes={NODES} watchers={watchers} pages={pages} entries={median:.0}/s"
        );
    }
    rig.shutdown().await;
}

/// Starts the watchers and pages, which run until the returned set is dropped. Watchers alternate
/// between the requests of `execute --wait` and `watch`. Event streams resume after journal index
/// `newest`.
fn spawn_watchers(rig: &Rig, (watchers, pages): (usize, usize), newest: u64) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for number in 0..pages {
        let api = rig.api.clone();
        tasks.spawn(async move {
            // Spread the pages' requests evenly over the polling interval.
            sleep(PAGE_POLL_INTERVAL.mul_f64(number as f64 / pages as f64)).await;
            loop {
                for path in PAGE_PATHS {
                    let request = ApiRequest::get(path).header("cache-control", "max-age=1");
                    request.send(&api).await;
                }
                sleep(PAGE_POLL_INTERVAL).await;
            }
        });
    }
    for number in 0..watchers {
        let request = match number % 2 {
            0 => ApiRequest::post("/execute?wait=true", json!({ "plan_id": PLAN })),
            _ => ApiRequest::get(&format!("/plans/{PLAN}/events"))
                .header("last-event-id", &format!("{newest}.0")),
        };
        let api = rig.api.clone();
        tasks.spawn(async move {
            let response = request.send(&api).await;
            panic!(
                "the watch ended although the plan is still running: {} {}",
                response.status,
                response.text()
            );
        });
    }
    tasks
}

/// Returns the entries committed per second. Each client repeatedly creates a token and revokes it,
/// so the state does not grow.
async fn measure_write_rate(rig: &Rig) -> f64 {
    let client = |client: usize| async move {
        let id = format!("measured-{client}");
        for _ in 0..PAIRS_PER_WRITER {
            rig.must_apply(ME, token(&id, &id, Permission::Join)).await;
            let revoke = RevokeToken { id: id.clone() };
            rig.must_apply(ME, Command::RevokeToken(revoke)).await;
        }
    };
    let started = Instant::now();
    join_all((0..WRITERS).map(client)).await;
    (WRITERS * PAIRS_PER_WRITER * 2) as f64 / started.elapsed().as_secs_f64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_of_a_plan_starts_at_its_creation() {
    let rig = Rig::with_nodes(3).await;
    // As many records as one request scans.
    let earlier = (0..2_000_u32).map(|number| {
        let (sha256, version) = (Digest::of(&number.to_be_bytes()), format!("0.0.{number}"));
        submission(
            ME,
            Command::QuarantineRelease(QuarantineRelease { sha256, version }),
        )
    });
    rig.must_apply_all(earlier).await;
    rig.create_plan(spec(None, Strategy::default())).await;
    let request = ApiRequest::get("/journal?order=oldest&plan=p-1");
    let page = request.send(&rig.api).await.json();
    assert_eq!(page["records"][0]["fact"]["fact"], "plan_created", "{page}");
    rig.shutdown().await;
}
