//! Randomized fault-injection tests of rolling updates, on real daemon and database processes.
//!
//! Each round updates three databases under traffic while one fault is injected. The round's number
//! is the seed of its `Script`, which selects the release, the fault, and the update step (drain,
//! swap and so on) at which to inject it. External observers record a trace of events. The trace is
//! checked against the safety invariants, and must give the same result after it is read back from
//! its file.
//!
//! `ROUNDS=n FROM=number` runs `n` rounds from that number. By default, two dissimilar rounds run.
//! Other rounds may need root, HAProxy, strace or libfaketime.
//!
//! - Every fourth round adds two required approvals, state snapshots under writes and a cache
//!   invalidation. It then searches logs, stores, metrics, the journal and errors for tokens and
//!   private keys.
//! - Every fifth round runs behind HAProxy.
//! - Some releases are irreversible, and their rollback must be rejected.

pub mod alarms;
mod approvals;
mod background;
mod callers;
pub mod data;
pub mod fault_cluster;
pub mod faults;
pub mod habits;
pub mod harness;
pub mod host_faults;
mod hosts;
mod late;
mod links;
mod membership;
mod operator;
mod quorum;
mod recovery;
pub mod runner;
pub mod script;
mod trace;
mod under_load;

use std::collections::BTreeSet;
use std::path::Path;

use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::rules;
use aegis_updates_testbed::support::prerequisites::require_program;
use aegis_updates_testbed::tally::Tally;
use aegis_updates_testbed::trace::Trace;
use aegis_updates_testbed::variables::env_number;
use script::{FAULT_KINDS, FAULTY_RELEASES, FaultKind, ReleaseKind, Script};

use self::fault_cluster::{FaultCluster, TIMINGS};
use self::runner::run_round;

/// The default rounds: a partition while a good release rolls, and a killed daemon while a bad
/// release fails.
const DEFAULT_ROUNDS: [u64; 2] = [3, 286];
/// How many violations to print per round. A single cause can produce hundreds.
const VIOLATIONS_SHOWN: usize = 5;
/// The number of rounds that covers every pair of fault and step. A run this long must inject each
/// fault at least `MIN_INJECTIONS` times. The minimum is low because a bad release may end the plan
/// before the step is reached.
const FULL_COVERAGE_ROUNDS: usize = 198;
const MIN_INJECTIONS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
async fn rounds() {
    let seeds = selected_rounds(&DEFAULT_ROUNDS);
    for script in seeds.iter().copied().map(Script::from_seed) {
        host_faults::require_prerequisites(script.fault);
        if script.haproxy {
            require_program("haproxy");
        }
    }
    let mut tally = Tally::new("daemons");
    // The combinations of fault and step that were injected.
    let mut pairs = BTreeSet::new();
    // The previous round's cluster, if it can be reused, and whether it ran behind HAProxy.
    let mut reusable: Option<(FaultCluster, bool)> = None;
    for seed in seeds {
        let script = Script::from_seed(seed);
        println!("{script}");
        // Daemons that HAProxy has polled warn when it is gone, so a round without it needs a new
        // cluster.
        let mut test_cluster =
            match reusable.take_if(|(_, used_haproxy)| script.haproxy || !*used_haproxy) {
                Some((test_cluster, _)) => test_cluster,
                None => FaultCluster::new(TIMINGS).await,
            };
        let round_violations =
            run_and_check_round(&mut test_cluster, &script, &mut tally, &mut pairs).await;
        // Reuse the cluster only if the round left it clean. A database that ignores SIGTERM would
        // block every later round.
        let ignores_sigterm = script.release == ReleaseKind::IgnoreTerm;
        // In an `OldId` round, a removed host rejoins as a new member. The plan skips it, so it
        // runs a different release.
        let has_mixed_releases = script.fault == FaultKind::OldId;
        if round_violations.is_empty() && !ignores_sigterm && !has_mixed_releases {
            reusable = Some((test_cluster, script.haproxy));
        } else if !round_violations.is_empty() {
            let directory = test_cluster.cluster.keep_directory().display();
            println!(
                "  files kept in: {directory}\n  to reproduce: ROUNDS=1 FROM={seed} cargo nextest run --test e2e rounds::rounds --no-capture"
            );
        }
        tally.violations.extend(round_violations);
    }
    tally.outcomes.insert("pairs".to_owned(), pairs.len());
    let undertested_faults = undertested_faults(&tally);
    tally.finish();
    assert!(
        undertested_faults.is_empty(),
        "faults injected too rarely: {undertested_faults:?}"
    );
}

/// Runs one round, adds it to `tally`, and returns its violations.
async fn run_and_check_round(
    test_cluster: &mut FaultCluster,
    script: &Script,
    tally: &mut Tally,
    pairs: &mut BTreeSet<(&'static str, &'static str)>,
) -> Vec<String> {
    let result = run_round(test_cluster, script).await;
    let name = format!("rounds/round-{}", script.seed);
    let mut round_violations = result.errors;
    round_violations.extend(save_and_check(&result.trace, &name));
    let round_violations: Vec<String> = round_violations
        .into_iter()
        .map(|violation| format!("round {}: {violation}", script.seed))
        .collect();
    println!(
        "  {:?}, {} violations",
        result.statuses,
        round_violations.len()
    );
    let shown = round_violations.iter().take(VIOLATIONS_SHOWN);
    shown.for_each(|violation| println!("  {violation}"));
    // Record what this round covered.
    if result.injected {
        pairs.insert((script.fault.name(), script.step.name()));
        tally.count_run(script.fault.name());
    } else {
        tally.count_run("not_reached");
    }
    tally.cover(format!("{:?}", script.release));
    if script.with_background_activity {
        tally.cover("approved");
    }
    if script.haproxy {
        tally.cover("haproxy");
    }
    for activity_name in result
        .trace
        .events
        .iter()
        .filter_map(background::coverage_name)
    {
        tally.cover(activity_name);
    }
    for status in result.statuses {
        tally.cover(status.replace(' ', "_"));
    }
    round_violations
}

/// Returns the rounds that `ROUNDS` and `FROM` select.
pub fn selected_rounds(default: &[u64]) -> Vec<u64> {
    let from = env_number("FROM").unwrap_or(0);
    env_number("ROUNDS").map_or(default.to_vec(), |count| (from..from + count).collect())
}

/// Saves a trace, and returns its violations. Checking the saved file must give the same result.
pub fn save_and_check(trace: &Trace, name: &str) -> Vec<String> {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.jsonl"));
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    trace.write(&path).unwrap();
    let mut violations = rules::violations(trace);
    if rules::violations(&Trace::read(&path).unwrap()) != violations {
        violations.push(format!("{} has different violations", path.display()));
    }
    violations
}

/// Returns the faults that were injected too rarely. Empty for a short run.
fn undertested_faults(tally: &Tally) -> Vec<&'static str> {
    if tally.runs < FULL_COVERAGE_ROUNDS {
        return Vec::new();
    }
    println!("at least: every fault {MIN_INJECTIONS} times");
    let injections = |fault: &FaultKind| tally.faults.get(fault.name()).copied().unwrap_or(0);
    let undertested = FAULT_KINDS
        .iter()
        .filter(|fault| injections(fault) < MIN_INJECTIONS);
    undertested.map(|fault| fault.name()).collect()
}

#[test]
fn rounds_cover_every_fault_and_step() {
    let count = FAULT_KINDS.len() * Step::UPDATE_STEPS.len();
    let rounds: Vec<Script> = (0..count as u64).map(Script::from_seed).collect();
    let pairs: BTreeSet<_> = rounds
        .iter()
        .map(|round| (round.fault, round.step.name()))
        .collect();
    assert_eq!(pairs.len(), count);
    let rollbacks = rounds.iter().filter(|round| round.roll_back).count();
    assert!(rollbacks * 2 > count, "{rollbacks} of {count}");
    assert!(
        DEFAULT_ROUNDS
            .iter()
            .all(|seed| !Script::from_seed(*seed).haproxy)
    );
    assert!(Script::from_seed(DEFAULT_ROUNDS[0]).with_background_activity);
    assert!(rounds.iter().any(|round| round.irreversible));
    for kind in FAULTY_RELEASES {
        assert!(rounds.iter().any(|round| round.release == kind), "{kind:?}");
    }
}
