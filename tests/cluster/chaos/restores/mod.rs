//! Chaos rounds that restore a minority, a majority or all of the members from old copies.
//!
//! A seed chooses a `scenario`, which `round` carries out. `checks::lineage` follows every state
//! change, and `outcome` compares the members' real states with the status that they report.

mod observe;
mod outcome;
mod round;
mod scenario;
mod workload;

use std::sync::Arc;

use aegis_updates_testbed::chaos::harness::coverage::Coverage;
use aegis_updates_testbed::variables::env_number;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing_subscriber::EnvFilter;

use self::scenario::Scenario;
use super::real_time::CONCURRENCY_DEFAULT;

/// Restores a majority while the others are down, all members, and a minority of a running cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fixed_seeds() {
    let coverage = run_seeds(vec![1, 2, 6]).await;
    assert!(coverage.get("forked") > 0, "no history forked");
    assert!(coverage.get("agreed") > 0, "no cluster returned to OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; run `cargo xtask suites cluster-restores`"]
async fn rounds() {
    let from = env_number("FROM").unwrap_or(1);
    run_seeds((from..from + env_number("ROUNDS").unwrap_or(100)).collect()).await;
}

async fn run_seeds(seeds: Vec<u64>) -> Arc<Coverage> {
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
    let _ = log.with_ansi(false).try_init();
    let (started_at, runs) = (Instant::now(), seeds.len());
    let coverage = Arc::new(Coverage::default());
    let semaphore = Arc::new(Semaphore::new(
        env_number("AT_ONCE").unwrap_or(CONCURRENCY_DEFAULT) as usize,
    ));
    let mut tasks = Vec::new();
    for seed in seeds {
        let permit = semaphore.clone().acquire_owned().await.unwrap();
        let coverage = coverage.clone();
        let task = spawn_blocking(move || {
            let _permit = permit;
            Handle::current().block_on(round::run(seed, coverage))
        });
        tasks.push((seed, task));
    }
    let mut failures = Vec::new();
    for (seed, task) in tasks {
        let mut violations = task.await.unwrap_or_else(|panic| vec![panic.to_string()]);
        // One entry on the wrong branch makes every later entry a violation too.
        violations.truncate(5);
        if !violations.is_empty() {
            failures.push(format!(
                "seed {seed}: {:?}\n{}\nagain: ROUNDS=1 FROM={seed} cargo xtask suites cluster-restores",
                Scenario::from_seed(seed),
                violations.join("\n")
            ));
        }
    }
    eprintln!(
        "net cluster-restores: runs={runs} violations={} seconds={} faults: {}",
        failures.len(),
        started_at.elapsed().as_secs(),
        coverage.format_counts()
    );
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    coverage
}
