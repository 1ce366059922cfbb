//! The replay suite: the chaos suite's rounds, made exactly reproducible from a seed.
//!
//! Three or five members run the real openraft, store, network code, leader loops and host drivers
//! in one thread, on hosts of the `turmoil` network simulator. All randomness and time derive from
//! the seed. The faults and checks are the chaos suite's modules, and only `member` and `platform`
//! differ.
//!
//! `SEEDS` sets the number of seeds, `FROM` the first, and `THREADS` how many run at a time.
//! `TRACE=1` prints a summary of each seed with its *trace*, a digest of the whole run.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::Instant;

use aegis_updates_testbed::chaos::harness::coverage::Coverage;
use aegis_updates_testbed::chaos::harness::replay::simulation;
use aegis_updates_testbed::chaos::harness::round_config::RoundConfig;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::variables::env_number;
use tracing_subscriber::EnvFilter;

const SEEDS_DEFAULT: u64 = 20;
/// A run with at least this many seeds must cover every kind of fault.
const COVERAGE_SEEDS_MIN: u64 = 500;

/// Returns a shorter round with fewer requests than in the chaos suite, so that more seeds can run.
fn round_config(seed: u64) -> RoundConfig {
    RoundConfig {
        fault_phase_ms: 8_000,
        clients: 3,
        pause_ms: (20, 150),
        ..RoundConfig::random(&mut Random::new(seed))
    }
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the real clock is only used to report the elapsed time"
)]
fn seeds() {
    let (from, count) = (
        env_number("FROM").unwrap_or(1),
        env_number("SEEDS").unwrap_or(SEEDS_DEFAULT),
    );
    // Set `RUST_LOG` to see the members' logs.
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
    let _ = log.with_ansi(false).try_init();
    simulation::install_panic_hook();
    let started = Instant::now();
    let coverage = Arc::new(Coverage::default());
    let next = AtomicU64::new(from);
    let (sender, receiver) = channel();
    let mut failed = Vec::new();
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    // Each worker thread takes the next unused seed, and this thread collects the results.
    std::thread::scope(|scope| {
        for _ in 0..env_number("THREADS").unwrap_or(cores) {
            let (sender, coverage, next) = (sender.clone(), coverage.clone(), &next);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + count {
                        break;
                    }
                    let result = simulation::run_seed(seed, round_config(seed), coverage.clone());
                    sender.send((seed, result)).expect("the receiver is alive");
                }
            });
        }
        drop(sender);
        for (seed, result) in receiver {
            if env_number("TRACE").unwrap_or(0) > 0 {
                eprintln!("seed {seed}: trace {} {}", result.trace, result.summary);
            }
            if !result.violations.is_empty() {
                let repro_command =
                    format!("again: cargo xtask suites --seeds 1 --from {seed} replay");
                let report = format!(
                    "seed {seed}: {}\n{}\n{repro_command}",
                    result.summary,
                    result.violations.join("\n")
                );
                eprintln!("{report}");
                failed.push(report);
            }
        }
    });
    let (violations, seconds) = (failed.len(), started.elapsed().as_secs());
    // Print the summary line for `cargo xtask suites`.
    eprintln!("net replay: runs={count} violations={violations} seconds={seconds} {coverage}");
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    if count >= COVERAGE_SEEDS_MIN {
        let shortfalls = coverage.shortfalls(count);
        assert!(
            shortfalls.is_empty(),
            "insufficient fault coverage: {shortfalls:#?}"
        );
    }
}

/// Each run gets its own process, so that leftover state cannot make the two traces match.
#[test]
fn same_seed_produces_same_trace() {
    let traces = || {
        let executable = std::env::current_exe().expect("the test executable has a path");
        let output = Command::new(executable)
            .args(["--exact", "replay::seeds", "--nocapture"])
            .envs([("SEEDS", "3"), ("FROM", "7001"), ("TRACE", "1")])
            // Several threads would print the seeds in any order.
            .env("THREADS", "1")
            .output()
            .expect("the test executable starts");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let lines = stderr.lines().filter(|line| line.contains(": trace "));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let first = traces();
    assert_eq!(first.len(), 3, "{first:?}");
    assert_eq!(first, traces());
    // Each line starts with `seed N: trace DIGEST`.
    let hashes = first.iter().map(|line| line.split_whitespace().nth(3));
    let mut hashes: Vec<_> = hashes.collect();
    hashes.dedup();
    assert_eq!(
        hashes.len(),
        3,
        "different seeds must produce different traces: {first:?}"
    );
}
