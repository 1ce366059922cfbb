//! Deterministic simulation of a cluster. The product's state machines (`apply`, `decide`,
//! `check_permit` and `advance`) run against model members, hosts, clocks and faults, which
//! together form a `World`. Its oracle follows the committed log and checks the invariants. The
//! model is in `aegis_updates_testbed::simulation`.
//!
//! A seed determines the whole run, so every failure is reproducible. The environment variable
//! `SEEDS` sets the number of seeds, `FROM` the first one, and `FAILURES` how many failures are
//! printed. A failing seed prints the command that repeats it.
//!
//! The other tests in this binary:
//!
//! - `scenarios` holds scripted runs in the same model.
//! - `data_recovery` runs seeds in which the databases hold data.
//! - `late_failures` runs seeds in which a release fails after it has begun to serve.
//! - `quorum_recovery` runs seeds in which the database has a quorum of its own.
//! - `primary_recovery` runs seeds in which the database is a primary with replicas.
//! - `settings_recovery` runs seeds in which an operator has edited the databases' settings.
//! - `data_procedure` runs single steps of the data checks on one model host.
//! - `restrictions` generates histories of releases, scopes, policies and restores.
//! - `explorer` searches the states of a smaller model.
//! - `fabricated` tests the invariant checks themselves.
//! - `operator_recovery` follows the product's suggestions after each run.

mod data_procedure;
mod data_recovery;
mod explorer;
mod fabricated;
mod fence_recovery;
mod late_failures;
mod member_recovery;
mod operator_recovery;
mod primary_recovery;
mod quorum_recovery;
mod restrictions;
mod scenarios;
mod settings_recovery;

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_testbed::simulation::config::WorldConfig;
use aegis_updates_testbed::simulation::coverage::Coverage;
use aegis_updates_testbed::simulation::invariants;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::variables::env_number;

/// Default number of seeds, for an unoptimized build. `cargo xtask simulate` raises it through
/// `SEEDS_USUAL`.
const SEEDS_DEFAULT: u64 = 30;
/// Runs with at least this many seeds must also meet the coverage minimums. The rarest status
/// transition occurs about once in 600 seeds.
const COVERAGE_SEEDS_MIN: u64 = 4_000;

/// Derives a run from a seed, and runs it. The flag keeps the trace.
type Simulate = fn(u64, bool) -> World;

/// The result of one seed: its trace hash, its coverage and its failure report, if any.
struct SeedResult {
    hash: String,
    coverage: Coverage,
    failure: Option<String>,
}

/// Simulates a seed and returns the world after it has settled or violated an invariant.
fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let mut config = WorldConfig::generate(&mut random.split());
    // A database that replicates refuses a copy of its data directory.
    config.replicates = seed.is_multiple_of(3) && config.releases.iter().all(|it| !it.back_up_data);
    config.balancer_acknowledges = seed.is_multiple_of(5);
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    world.run();
    world
}

/// Simulates a seed and summarizes the run.
fn run(simulate: Simulate, seed: u64, keep_trace: bool) -> SeedResult {
    let mut world = simulate(seed, keep_trace);
    // Two builds that behave the same print the same hashes.
    if std::env::var_os("HASHES").is_some() {
        println!("seed {seed}: trace {}", world.trace.digest());
        let situations = world.coverage.situation_seeds.keys();
        println!("situations of {seed}: {situations:?}");
    }
    let failure = world.oracle.violation().map(|violation| {
        let mut text = world.trace.tail().join("\n");
        text.push_str(&format!(
            "\n{:?}\n{:?}\n{}\n",
            world.config.strategy,
            world.log.leader,
            invariants::convergence::waits(&world)
        ));
        text.push_str(&format!(
            "seed {seed}: {}: {}",
            violation.invariant, violation.detail
        ));
        text
    });
    let mut coverage = std::mem::take(&mut world.coverage);
    coverage.seeds = 1;
    coverage.virtual_ms = world.now;
    for plan in world.oracle.state.plans.values() {
        *coverage
            .final_statuses
            .entry(plan.status.name().to_owned())
            .or_default() += 1;
    }
    SeedResult {
        hash: world.trace.digest(),
        coverage,
        failure,
    }
}

#[test]
fn seeds() {
    let coverage = run_seeds(simulate, "");
    if coverage.seeds >= COVERAGE_SEEDS_MIN {
        println!("{}", coverage.describe_minimums());
        let missed = coverage.missed_minimums();
        assert!(
            missed.is_empty(),
            "the seeds missed these coverage minimums: {missed:#?}"
        );
    }
}

#[test]
fn recovery_with_data() {
    run_seeds(data_recovery::simulate, " --data");
}

/// Asserts that each seed passes, and still reaches the situation for which it was kept. A change of
/// the model or the product can lead a seed elsewhere, and it would then test nothing.
fn assert_rare_seeds(cases: &[(Simulate, u64, &str)]) {
    let mut missed = Vec::new();
    for &(simulate, seed, situation) in cases {
        let result = run(simulate, seed, false);
        assert_eq!(result.failure, None);
        if !result.coverage.situation_seeds.contains_key(situation) {
            missed.push((seed, situation));
        }
    }
    assert!(
        missed.is_empty(),
        "replace these seeds, which no longer reach their situations: {missed:#?}. With HASHES=1, a run \
         of seeds prints the situations of each"
    );
}

#[test]
fn rare_recoveries_lose_no_data() {
    let data: Simulate = data_recovery::simulate;
    assert_rare_seeds(&[
        (data, 52, "a rollback would convert an incomplete model"),
        (data, 55, "a rollback is withdrawn"),
        (data, 290, "a node is down with an older binary installed"),
        (data, 155, "another file than a log is restored"),
    ]);
}

#[test]
fn rare_clock_corrections_pass() {
    let cases: [(Simulate, u64, &str); 2] = [
        (simulate, 1190, "a forward jump extends a hold"),
        (
            primary_recovery::simulate,
            309,
            "a correction moves the time of a revocation",
        ),
    ];
    assert_rare_seeds(&cases);
}

#[test]
fn recovery_with_quorum() {
    run_seeds(quorum_recovery::simulate, " --quorum");
}

#[test]
fn recovery_with_primary() {
    run_seeds(primary_recovery::simulate, " --primary");
}

#[test]
fn recovery_with_settings() {
    run_seeds(settings_recovery::simulate, " --settings");
}

#[test]
fn recovery_with_fence() {
    run_seeds(fence_recovery::simulate, " --fence");
}

#[test]
fn recovery_with_late_failures() {
    run_seeds(late_failures::simulate, " --late");
}

#[test]
fn recovery_with_members() {
    run_seeds(member_recovery::simulate, " --members");
}

/// Runs the seeds that catch the seeded bugs, except those in the default range.
#[test]
fn known_seeds() {
    let text = include_str!("../../xtask/src/seeded_bugs/known_seeds.json");
    let known: BTreeMap<&str, BTreeMap<&str, u64>> = serde_json::from_str(text).unwrap();
    for (test, bugs) in known {
        let (simulate, flags): (Simulate, _) = match test {
            "restrictions::seeds" => {
                bugs.into_values()
                    .for_each(|seed| drop(restrictions::run(seed)));
                continue;
            }
            "seeds" => (simulate, ""),
            "recovery_with_members" => (member_recovery::simulate, " --members"),
            "recovery_with_data" => (data_recovery::simulate, " --data"),
            "recovery_with_quorum" => (quorum_recovery::simulate, " --quorum"),
            "recovery_with_primary" => (primary_recovery::simulate, " --primary"),
            "recovery_with_settings" => (settings_recovery::simulate, " --settings"),
            "recovery_with_fence" => (fence_recovery::simulate, " --fence"),
            "recovery_with_late_failures" => (late_failures::simulate, " --late"),
            _ => panic!("known_seeds.json names the unknown test {test}"),
        };
        for &seed in BTreeSet::from_iter(bugs.into_values()).range(SEEDS_DEFAULT + 1..) {
            println!("{test}: seed {seed}");
            let passed = run(simulate, seed, false).failure.is_none();
            assert!(passed, "{}", failure_report(simulate, seed, flags));
        }
    }
}

/// Runs the seeds that the environment selects, and fails on any violation. `flags` select the same
/// kind of run in `cargo xtask simulate`.
#[expect(
    clippy::disallowed_methods,
    reason = "only to report the test's duration"
)]
fn run_seeds(simulate: Simulate, flags: &str) -> Coverage {
    let started = std::time::Instant::now();
    let default_count = env_number("SEEDS_USUAL").unwrap_or(SEEDS_DEFAULT);
    let (from, count) = (
        env_number("FROM").unwrap_or(1),
        env_number("SEEDS").unwrap_or(default_count),
    );
    let (coverage, failed) = run_all(simulate, from, count);
    println!("{coverage}");
    println!(
        "{}",
        coverage.summary_line(failed.len(), started.elapsed().as_secs())
    );
    let max_reports = env_number("FAILURES").unwrap_or(3) as usize;
    let reports: Vec<String> = failed
        .iter()
        .take(max_reports)
        .map(|seed| failure_report(simulate, *seed, flags))
        .collect();
    assert!(
        failed.is_empty(),
        "{}\nfailed: {failed:?}",
        reports.join("\n")
    );
    coverage
}

/// Runs the seeds on all cores. Returns the total coverage, which does not depend on thread order,
/// and the failed seeds.
fn run_all(simulate: Simulate, from: u64, count: u64) -> (Coverage, Vec<u64>) {
    let workers = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    let work = |worker: u64| {
        let mut coverage = Coverage::default();
        let mut failed = Vec::new();
        for seed in (from + worker..from + count).step_by(workers as usize) {
            // A panic in the product fails only this seed. The other seeds still run.
            match std::panic::catch_unwind(|| run(simulate, seed, false)) {
                Ok(run) => {
                    coverage.add(&run.coverage);
                    failed.extend(run.failure.map(|_| seed));
                }
                Err(_) => failed.push(seed),
            }
        }
        (coverage, failed)
    };
    let mut coverage = Coverage::default();
    let mut failed = Vec::new();
    std::thread::scope(|scope| {
        let running: Vec<_> = (0..workers)
            .map(|worker| scope.spawn(move || work(worker)))
            .collect();
        for worker in running {
            let (worker_coverage, worker_failed) = worker.join().expect("a worker panicked");
            coverage.add(&worker_coverage);
            failed.extend(worker_failed);
        }
    });
    failed.sort_unstable();
    (coverage, failed)
}

/// Reruns a failed seed with tracing on. Returns the end of its trace and the command that
/// reproduces it.
fn failure_report(simulate: Simulate, seed: u64, flags: &str) -> String {
    let repro_command = format!("again: cargo xtask simulate{flags} --seeds 1 --from {seed}");
    match std::panic::catch_unwind(|| run(simulate, seed, true).failure) {
        Ok(Some(text)) => format!("{text}\n{repro_command}"),
        Ok(None) => format!("seed {seed} did not fail again"),
        Err(_) => format!("seed {seed}: panic: see above\n{repro_command}"),
    }
}

#[test]
fn same_seed_produces_same_trace() {
    let mut hashes = BTreeSet::new();
    // Storing the trace (`true`) must not change it.
    for seed in 1..=20 {
        let (once, twice) = (
            run(simulate, seed, false).hash,
            run(simulate, seed, true).hash,
        );
        assert_eq!(once, twice, "seed {seed}");
        hashes.insert(once);
    }
    assert_eq!(hashes.len(), 20, "different seeds give different traces");
}
