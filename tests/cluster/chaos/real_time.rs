//! Runs the chaos rounds on real sockets, disks and clocks. `ROUNDS` sets the number of rounds,
//! `FROM` the first seed, and `AT_ONCE` the concurrency.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_testbed::chaos::harness::coverage::Coverage;
use aegis_updates_testbed::chaos::harness::round;
use aegis_updates_testbed::chaos::harness::round_config::RoundConfig;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::variables::env_number;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing_subscriber::EnvFilter;

/// The number of rounds in CI. Six rounds are only a smoke test, and long runs are started on
/// demand.
const ROUNDS_DEFAULT: u64 = 6;
/// A run with at least this many rounds must cover every kind of fault.
const COVERAGE_ROUNDS_MIN: u64 = 200;
/// Longer than a round needs to form, run and settle. A round that exceeds it has lost all its
/// members.
const ROUND_TIMEOUT: Duration = Duration::from_secs(600);
/// Rounds spend most of their time waiting, so several run concurrently.
pub const CONCURRENCY_DEFAULT: u64 = 6;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rounds() {
    let (from, count) = (
        env_number("FROM").unwrap_or(1),
        env_number("ROUNDS").unwrap_or(ROUNDS_DEFAULT),
    );
    // Set `RUST_LOG` to see the members' logs.
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
    let _ = log.with_ansi(false).try_init();
    let started_at = Instant::now();
    let coverage = Arc::new(Coverage::default());
    let semaphore = Arc::new(Semaphore::new(
        env_number("AT_ONCE").unwrap_or(CONCURRENCY_DEFAULT) as usize,
    ));
    let mut tasks = JoinSet::new();
    for seed in from..from + count {
        let (coverage, semaphore) = (coverage.clone(), semaphore.clone());
        tasks.spawn(async move {
            let _permit = semaphore.acquire_owned().await;
            let config = RoundConfig::random(&mut Random::new(seed));
            let round = move || {
                let round_with_timeout =
                    async { timeout(ROUND_TIMEOUT, round::run(seed, config, coverage)).await };
                Handle::current().block_on(round_with_timeout)
            };
            (seed, tokio::task::spawn_blocking(round).await)
        });
    }
    let mut failure_reports = Vec::new();
    while let Some(result) = tasks.join_next().await {
        let (seed, result) = result.unwrap();
        let violations_found = match result {
            Ok(Err(_)) => vec![format!("the round did not finish within {ROUND_TIMEOUT:?}")],
            Ok(Ok(result)) => {
                eprintln!("seed {seed}: {}", result.summary);
                result.violations
            }
            Err(panicked) => vec![panicked.to_string()],
        };
        if !violations_found.is_empty() {
            let repro_command = format!(
                "again: ROUNDS=1 FROM={seed} cargo nextest run --test cluster chaos::real_time::rounds"
            );
            failure_reports.push(format!(
                "seed {seed}:\n{}\n{repro_command}",
                violations_found.join("\n")
            ));
        }
    }
    let (violations, seconds) = (failure_reports.len(), started_at.elapsed().as_secs());
    // Print the summary line for `cargo xtask suites`.
    eprintln!(
        "net cluster-chaos: runs={count} violations={violations} seconds={seconds} {coverage}"
    );
    assert!(
        failure_reports.is_empty(),
        "{}",
        failure_reports.join("\n\n")
    );
    if count >= COVERAGE_ROUNDS_MIN {
        eprintln!("{}", Coverage::format_minimums(count));
        let shortfalls = coverage.shortfalls(count);
        assert!(
            shortfalls.is_empty(),
            "insufficient fault coverage: {shortfalls:#?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn round_without_faults_completes_plans() {
    let coverage = Arc::new(Coverage::default());
    // Seed 1, with three members and no faults.
    let violations_found = round::run(1, RoundConfig::calm(3), coverage.clone())
        .await
        .violations;
    assert!(
        violations_found.is_empty(),
        "{}",
        violations_found.join("\n")
    );
    assert!(coverage.get("Completed") > 0, "{coverage}");
}
