//! The replay suite: the chaos rounds, made exactly reproducible from a seed.
//!
//! Three or five members run the real openraft, store, network code, reconcilers and drivers on
//! turmoil hosts in one thread. All randomness and time derive from the seed. The faults and checks
//! are the chaos suite's modules, and only `member`, `platform` and `support` differ.
//!
//! `SEEDS` sets the number of seeds and `FROM` the first. `TRACE=1` prints a summary of each seed.

pub mod member;
pub mod platform;
mod stage;
pub mod support;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::time::Instant;

use aegis_updates_testbed::simulation::random::Random;
use tracing_subscriber::EnvFilter;

use crate::chaos::coverage::Met;
use crate::chaos::round_config::Setting;

const SEEDS_DEFAULT: u64 = 20;
/// A run with at least this many seeds must cover every kind of fault.
const COVERAGE_SEEDS_MIN: u64 = 500;

fn number(variable: &str, otherwise: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given
        .and_then(|text| text.parse().ok())
        .unwrap_or(otherwise)
}

/// Returns a shorter round with fewer requests than in the chaos suite, so that more seeds can run.
fn setting(seed: u64) -> Setting {
    Setting {
        fault_phase_ms: 8_000,
        clients: 3,
        pause_ms: (20, 150),
        ..Setting::draw(&mut Random::new(seed))
    }
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "tells how long the seeds took; decides nothing"
)]
fn seeds() {
    let (from, count) = (number("FROM", 1), number("SEEDS", SEEDS_DEFAULT));
    // Set `RUST_LOG` to see the members' logs.
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
    let _ = log.with_ansi(false).try_init();
    stage::listen();
    let began = Instant::now();
    let met = Arc::new(Met::default());
    let next = AtomicU64::new(from);
    let (tell, told) = channel();
    let mut failed = Vec::new();
    std::thread::scope(|scope| {
        for _ in 0..number("THREADS", 1) {
            let (tell, met, next) = (tell.clone(), met.clone(), &next);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + count {
                        break;
                    }
                    let ended = stage::play(seed, setting(seed), met.clone());
                    tell.send((seed, ended)).expect("the receiver is alive");
                }
            });
        }
        drop(tell);
        for (seed, ended) in told {
            if number("TRACE", 0) > 0 {
                eprintln!("seed {seed}: trace {} {}", ended.trace, ended.told);
            }
            if !ended.wrong.is_empty() {
                let again = format!("again: cargo xtask suites --seeds 1 --from {seed} replay");
                let what = format!(
                    "seed {seed}: {}\n{}\n{again}",
                    ended.told,
                    ended.wrong.join("\n")
                );
                eprintln!("{what}");
                failed.push(what);
            }
        }
    });
    let (violations, seconds) = (failed.len(), began.elapsed().as_secs());
    eprintln!("net replay: runs={count} violations={violations} seconds={seconds} {met}");
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    if count >= COVERAGE_SEEDS_MIN {
        let lacking = met.lacking(count);
        assert!(
            lacking.is_empty(),
            "insufficient fault coverage: {lacking:#?}"
        );
    }
}

/// Each run gets its own process, so that leftover state cannot make the two traces match.
#[test]
fn a_seed_gives_the_same_trace_each_time() {
    let traces = || {
        let this = std::env::current_exe().expect("this program");
        let output = Command::new(this)
            .args(["--exact", "seeds", "--nocapture"])
            .envs([("SEEDS", "3"), ("FROM", "7001"), ("TRACE", "1")])
            .output()
            .expect("it runs again");
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let lines = said.lines().filter(|line| line.contains(": trace "));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let first = traces();
    assert_eq!(first.len(), 3, "{first:?}");
    assert_eq!(first, traces());
    let hashes = first.iter().map(|line| line.split_whitespace().nth(3));
    let mut hashes: Vec<_> = hashes.collect();
    hashes.dedup();
    assert_eq!(hashes.len(), 3, "other seeds, other traces: {first:?}");
}
