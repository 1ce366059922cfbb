//! Runs rounds side by side and summarizes the harm that they found.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_testbed::variables::env_number;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::isolation;

const JOB_VARIABLE: &str = "ROUND_JOB";
const DEFAULT_JOBS: u64 = 3;
pub const ROUND_TIMEOUT: Duration = Duration::from_secs(840);

/// A kind of round.
#[derive(Clone, Copy)]
pub struct Batch {
    /// The name in `cargo xtask suites`.
    pub suite: &'static str,
    /// The test that runs one [`Job`].
    pub test: &'static str,
    /// Describes the choices of a seed.
    pub describe: fn(u64) -> String,
    /// The time limit of one round.
    pub timeout: Duration,
}

/// The instructions for one round's process.
#[derive(Serialize, Deserialize)]
pub struct Job {
    pub suite: String,
    pub seed: u64,
    pub directory: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The first example of each kind of harm.
    pub harms: BTreeMap<String, String>,
    /// The faults that took effect.
    pub faults: Vec<String>,
    pub covered: Vec<String>,
}

impl Job {
    pub fn from_environment() -> Option<Self> {
        let job = std::env::var(JOB_VARIABLE).ok()?;
        isolation::enter();
        Some(serde_json::from_str(&job).unwrap())
    }

    pub fn save(&self, outcome: &Outcome) {
        fs::write(
            self.directory.join("outcome.json"),
            serde_json::to_vec(outcome).unwrap(),
        )
        .unwrap();
    }

    async fn execute(&self, batch: Batch) -> Outcome {
        let mut command = isolation::command(batch.test, &self.directory);
        command.env(JOB_VARIABLE, serde_json::to_string(self).unwrap());
        let exit = timeout(batch.timeout, command.status()).await;
        match fs::read(self.directory.join("outcome.json")) {
            Ok(outcome) => serde_json::from_slice(&outcome).unwrap(),
            Err(_) => Outcome {
                harms: BTreeMap::from([("RoundFailed".to_owned(), format!("{exit:?}"))]),
                ..Outcome::default()
            },
        }
    }
}

/// Runs the rounds, and panics if any found harm.
pub async fn run(batch: Batch, seeds: Vec<u64>) {
    if std::env::var_os("DESCRIBE").is_some() {
        for seed in seeds {
            println!("seed {seed}: {}", (batch.describe)(seed));
        }
        return;
    }
    let started = Instant::now();
    let slots = Arc::new(Semaphore::new(
        env_number("JOBS").unwrap_or(DEFAULT_JOBS) as usize
    ));
    let mut rounds = JoinSet::new();
    for seed in seeds {
        let slot = slots.clone().acquire_owned().await.unwrap();
        rounds.spawn(async move {
            let outcome = run_and_print(batch, seed).await;
            drop(slot);
            (seed, outcome)
        });
    }
    let outcomes = BTreeMap::from_iter(rounds.join_all().await);
    let failed = outcomes
        .iter()
        .filter(|(_, outcome)| !outcome.harms.is_empty());
    let failed_seeds = Vec::from_iter(failed.map(|(seed, _)| seed.to_string()));
    let failed = failed_seeds.len();
    let mut seeds_by_harm = BTreeMap::<&String, Vec<u64>>::new();
    for (seed, outcome) in &outcomes {
        for harm in outcome.harms.keys() {
            seeds_by_harm.entry(harm).or_default().push(*seed);
        }
    }
    for (harm, seeds) in seeds_by_harm {
        println!("{harm}: seeds {seeds:?}");
    }
    if failed > 0 {
        println!(
            "to repeat the failed rounds: ONLY={}",
            failed_seeds.join(",")
        );
    }
    // `cargo xtask suites` parses this line.
    println!(
        "net {}: runs={} violations={failed} seconds={} faults: {} covered: {}",
        batch.suite,
        outcomes.len(),
        started.elapsed().as_secs(),
        tally(outcomes.values().flat_map(|outcome| &outcome.faults)),
        tally(outcomes.values().flat_map(|outcome| &outcome.covered))
    );
    assert_eq!(failed, 0, "rounds found harm");
}

async fn run_and_print(batch: Batch, seed: u64) -> Outcome {
    let directory = isolation::directory(&format!("round{seed}-"));
    let job = Job {
        suite: batch.suite.to_owned(),
        seed,
        directory: directory.path().to_owned(),
    };
    let started = Instant::now();
    let outcome = job.execute(batch).await;

    let has_failed = !outcome.harms.is_empty();
    let verdict = if has_failed { "FAILED" } else { "passed" };
    let seconds = started.elapsed().as_secs();
    let mut text = format!(
        "seed {seed} {verdict} in {seconds} s: {}\n",
        (batch.describe)(seed)
    );
    if has_failed || std::env::var_os("VERBOSE").is_some() {
        let log = fs::read_to_string(job.directory.join("round.log")).unwrap();
        let is_from_libtest =
            |line: &str| matches!(line, "" | "." | "running 1 test") || line.starts_with("test ");
        text.extend(
            log.lines()
                .filter(|line| !is_from_libtest(line))
                .flat_map(|line| [line, "\n"]),
        );
    }
    for (harm, example) in &outcome.harms {
        text += &format!("  harm {harm}: {example}\n");
    }
    if has_failed {
        let (kept, suite) = (isolation::keep(directory).await, batch.suite);
        text += &format!(
            "  files kept in: {}\n  to reproduce: cargo xtask suites --from {seed} --rounds 1 {suite}\n",
            kept.display()
        );
    }
    print!("{text}");
    outcome
}

fn tally<'a>(names: impl Iterator<Item = &'a String>) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for name in names {
        *counts.entry(name).or_default() += 1;
    }
    Vec::from_iter(counts.iter().map(|(name, count)| format!("{name}={count}"))).join(" ")
}

pub fn seeds_from_environment(default_count: u64) -> Vec<u64> {
    seeds_from_environment_or(0..default_count)
}

/// Returns the seeds in `ONLY`, or `ROUNDS` seeds that start at `FROM`.
pub fn seeds_from_environment_or(default: Range<u64>) -> Vec<u64> {
    if let Ok(list) = std::env::var("ONLY") {
        let parse = |seed: &str| seed.parse().expect("ONLY takes seeds, separated by commas");
        return list.split(',').map(parse).collect();
    }
    let from = env_number("FROM").unwrap_or(default.start);
    let count = env_number("ROUNDS").unwrap_or(default.end - default.start);
    (from..from + count).collect()
}
