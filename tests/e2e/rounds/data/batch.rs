//! Runs rounds side by side and summarizes the harm that they found.
//!
//! Each round is another run of this test binary in new network, mount and PID namespaces. Its
//! firewall rules, mounts and signals therefore reach nothing else, and its processes end with it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::checker::{Harm, Harms};
use super::history::History;
use super::script::{Mode, Script};
use crate::real_aegis::{NEW, OLD, prebuilt_server};
use crate::rounds::env_number;

const JOB_VARIABLE: &str = "DATA_ROUND";
const DEFAULT_JOBS: u64 = 3;
const ROUND_TIMEOUT: Duration = Duration::from_secs(840);

/// The instructions for one round's process.
#[derive(Serialize, Deserialize)]
pub struct Job {
    pub mode: Mode,
    pub seed: u64,
    pub directory: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Outcome {
    harms: Harms,
    faults: Vec<String>,
    covered: Vec<String>,
}

impl Outcome {
    pub fn new(script: &Script, history: &History, harms: Harms) -> Self {
        let release = format!("{:?}", script.release);
        let mut covered = vec![release.split('(').next().unwrap().to_owned()];
        if history
            .commands
            .iter()
            .any(|run| !run.accepted_models().is_empty())
        {
            covered.push("AcceptedLoss".to_owned());
        }
        if !history.reported_losses.is_empty() {
            covered.push("ReportedLoss".to_owned());
        }
        let faults = history.injected.iter().cloned().collect();
        Self {
            harms,
            faults,
            covered,
        }
    }
}

impl Job {
    pub fn from_environment() -> Option<Self> {
        let job = std::env::var(JOB_VARIABLE).ok()?;
        assert!(
            rustix::process::getppid().is_some_and(|parent| parent.is_init()),
            "a round needs its own namespaces"
        );
        Some(serde_json::from_str(&job).unwrap())
    }

    pub fn save(&self, outcome: &Outcome) {
        fs::write(
            self.directory.join("outcome.json"),
            serde_json::to_vec(outcome).unwrap(),
        )
        .unwrap();
    }

    async fn execute(&self) -> Outcome {
        let log = File::create(self.directory.join("round.log")).unwrap();
        let mut command = Command::new("unshare");
        command
            .args([
                "--net",
                "--mount",
                "--pid",
                "--fork",
                "--kill-child",
                "--mount-proc",
            ])
            // The shell stays as process 1, to reap orphans.
            .args(["sh", "-c", r#""$@"; exit $?"#, "sh"])
            .arg(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "rounds::data::isolated_round",
                "--ignored",
                "--nocapture",
                "--quiet",
            ])
            .env(JOB_VARIABLE, serde_json::to_string(self).unwrap())
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .kill_on_drop(true);
        // The namespace cannot reach a proxy.
        for (name, _) in
            std::env::vars().filter(|(name, _)| name.to_lowercase().ends_with("_proxy"))
        {
            command.env_remove(name);
        }
        let exit = timeout(ROUND_TIMEOUT, command.status()).await;
        match fs::read(self.directory.join("outcome.json")) {
            Ok(outcome) => serde_json::from_slice(&outcome).unwrap(),
            Err(_) => Outcome {
                harms: Harms::from([(Harm::RoundFailed, format!("{exit:?}"))]),
                ..Outcome::default()
            },
        }
    }
}

/// Runs the rounds, and panics if any found harm.
pub async fn run(mode: Mode, seeds: Vec<u64>) {
    if prebuilt_server(OLD)
        .and_then(|_| prebuilt_server(NEW))
        .is_none()
    {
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
            let outcome = run_and_print(mode, seed).await;
            drop(slot);
            (seed, outcome)
        });
    }
    let outcomes = BTreeMap::from_iter(rounds.join_all().await);
    let failed = outcomes
        .values()
        .filter(|outcome| !outcome.harms.is_empty())
        .count();
    let mut seeds_by_harm = BTreeMap::<Harm, Vec<u64>>::new();
    for (seed, outcome) in &outcomes {
        for harm in outcome.harms.keys() {
            seeds_by_harm.entry(*harm).or_default().push(*seed);
        }
    }
    for (harm, seeds) in seeds_by_harm {
        println!("{harm:?}: seeds {seeds:?}");
    }
    // `cargo xtask suites` parses this line.
    println!(
        "net data: runs={} violations={failed} seconds={} faults: {} covered: {}",
        outcomes.len(),
        started.elapsed().as_secs(),
        tally(outcomes.values().flat_map(|outcome| &outcome.faults)),
        tally(outcomes.values().flat_map(|outcome| &outcome.covered))
    );
    assert_eq!(failed, 0, "rounds found harm");
}

async fn run_and_print(mode: Mode, seed: u64) -> Outcome {
    let directory = tempfile::Builder::new()
        .prefix(&format!("round{seed}-"))
        .tempdir()
        .unwrap();
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
    let job = Job {
        mode,
        seed,
        directory: directory.path().to_owned(),
    };
    let started = Instant::now();
    let outcome = job.execute().await;

    let has_failed = !outcome.harms.is_empty();
    let verdict = if has_failed { "FAILED" } else { "passed" };
    let seconds = started.elapsed().as_secs();
    let mut text = format!(
        "seed {seed} {verdict} in {seconds} s: {}\n",
        Script::new(mode, seed)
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
        text += &format!("  {harm:?}: {example}\n");
    }
    if has_failed {
        // Keep the logs and the data, but not the many copies of the server.
        let kept = directory.keep();
        let _ = Command::new("find")
            .arg(&kept)
            .args(["-type", "f", "-size", "+8M", "-delete"])
            .status()
            .await;
        let suite = match mode {
            Mode::Random => "data-rounds",
            Mode::Good => "good-rolls",
        };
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
