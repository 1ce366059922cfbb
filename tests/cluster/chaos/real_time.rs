//! Runs the chaos rounds on real sockets, disks and clocks.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing_subscriber::EnvFilter;

use super::met::Met;
use super::setting::Setting;

/// The number of rounds in CI. Six rounds are only a smoke test, and long runs are started on
/// demand.
const ROUNDS_DEFAULT: u64 = 6;
/// A run with at least this many rounds must cover every kind of fault.
const ROUNDS_THAT_COVER: u64 = 200;
/// Longer than a round needs to form, run and settle. A round that exceeds it has lost all its
/// members.
const ROUND_MAX: Duration = Duration::from_secs(600);
/// Rounds spend most of their time waiting, so several run concurrently.
const AT_ONCE_DEFAULT: u64 = 6;

fn number(variable: &str, otherwise: u64) -> u64 {
    let given = std::env::var(variable).ok();
    given
        .and_then(|text| text.parse().ok())
        .unwrap_or(otherwise)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rounds() {
    let (from, count) = (number("FROM", 1), number("ROUNDS", ROUNDS_DEFAULT));
    // Set `RUST_LOG` to see the members' logs.
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::from_default_env());
    let _ = log.with_ansi(false).try_init();
    let began = Instant::now();
    let met = Arc::new(Met::default());
    let places = Arc::new(Semaphore::new(number("AT_ONCE", AT_ONCE_DEFAULT) as usize));
    let mut running = JoinSet::new();
    for seed in from..from + count {
        let (met, places) = (met.clone(), places.clone());
        running.spawn(async move {
            let _place = places.acquire_owned().await;
            let setting = Setting::draw(&mut Random::new(seed));
            let round = move || {
                let bounded =
                    async { timeout(ROUND_MAX, super::round::run(seed, setting, met)).await };
                Handle::current().block_on(bounded)
            };
            (seed, tokio::task::spawn_blocking(round).await)
        });
    }
    let mut failed = Vec::new();
    while let Some(ended) = running.join_next().await {
        let (seed, ended) = ended.unwrap();
        let wrong = match ended {
            Ok(Err(_)) => vec![format!("it did not end within {ROUND_MAX:?}")],
            Ok(Ok(ended)) => {
                eprintln!("seed {seed}: {}", ended.told);
                ended.wrong
            }
            Err(panicked) => vec![panicked.to_string()],
        };
        if !wrong.is_empty() {
            let again = format!(
                "again: ROUNDS=1 FROM={seed} cargo nextest run --test cluster chaos::rounds"
            );
            failed.push(format!("seed {seed}:\n{}\n{again}", wrong.join("\n")));
        }
    }
    let (violations, seconds) = (failed.len(), began.elapsed().as_secs());
    eprintln!("net cluster-chaos: runs={count} violations={violations} seconds={seconds} {met}");
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    if count >= ROUNDS_THAT_COVER {
        eprintln!("{}", Met::least(count));
        let lacking = met.lacking(count);
        assert!(lacking.is_empty(), "too little was met: {lacking:#?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_calm_round_completes_its_plans() {
    let met = Arc::new(Met::default());
    let wrong = super::round::run(1, Setting::calm(3), met.clone())
        .await
        .wrong;
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(met.of("Completed") > 0, "{met}");
}
