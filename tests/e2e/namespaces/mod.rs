//! Tests rolling updates under network partitions that drop packets.
//!
//! Each host runs in its own network namespace, connected by a bridge. The test, its clients and
//! the origin stay outside. Each round installs a good release with one partition (a cut). Its
//! trace, the record of all that was observed, is then checked against the invariants in `rules`.
//! Every partition is shorter than the quorum-loss grace period, so nothing may be rolled back or
//! started twice.
//!
//! `ROUNDS=n FROM=number` runs `n` rounds from that number. By default, each kind of partition runs
//! once.

mod cuts;
mod network;
mod reachability;

use std::collections::BTreeMap;
use std::path::PathBuf;

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::rules;
use aegis_updates_testbed::trace::Trace;
use aegis_updates_testbed::variables::env_number;
use cuts::{CUTS, Cut, wait_for_agreed_leader};
use tokio::time::Instant;

use self::network::Network;
use crate::roll_tracker::NAMES;
use crate::rounds::check_trace_file;
use crate::rounds::fault_cluster::{FaultCluster, tools};
use crate::rounds::runner::{RoundResult, run_round_with};
use crate::rounds::script::{FaultKind, FaultTarget, Random, ReleaseKind, Script};

/// One round for each kind of partition. The last applies it while the database being updated is
/// down.
const DEFAULT_ROUNDS: [u64; 4] = [0, 1, 2, 19];
/// The number of rounds that covers every pair of partition and step.
const FULL_COVERAGE_ROUNDS: usize = 36;

/// A cluster and its network. The fields are dropped in order, so the processes stop before the
/// network is removed.
struct NamespacedCluster {
    test_cluster: FaultCluster,
    net: Network,
}

impl NamespacedCluster {
    async fn new() -> Self {
        let net = Network::create(&NAMES);
        let installed = Recipe::healthy("1.0.0");
        let formed = Cluster::form_with_origin(net.own_address(), tools(), &installed, |host| {
            host.move_to(net.address(&host.name), net.enter(&host.name));
            Ok(())
        });
        let formed = formed.await;
        let cluster = formed.unwrap_or_else(|error| panic!("the cluster did not form: {error}"));
        Self {
            test_cluster: FaultCluster::without_proxies(cluster),
            net,
        }
    }
}

/// Derives a round from its number. Consecutive numbers cover every pair of partition and step,
/// because 4 partitions and 9 steps are coprime.
fn round_for(number: u64) -> (Cut, Script) {
    let script = Script::from_seed(number);
    let script = Script {
        release: ReleaseKind::Sound,
        fault: FaultKind::CutOff,
        target: FaultTarget::Leader,
        // All nodes download the release at the same time, so no node is updated before that step.
        nodes_before_fault: match script.step {
            Step::Staging => 0,
            _ => Random::new(number).below(NAMES.len() as u64),
        },
        roll_back: false,
        haproxy: false,
        with_background_activity: false,
        irreversible: false,
        ..script
    };
    (CUTS[(number % 4) as usize], script)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: cargo xtask test --real"]
async fn cuts() {
    let numbers = match env_number("ROUNDS") {
        Some(count) => {
            let from = env_number("FROM").unwrap_or(0);
            (from..from + count).collect()
        }
        None => DEFAULT_ROUNDS.to_vec(),
    };
    let mut tally = Tally::default();
    let started_at = Instant::now();
    // Reuse the cluster for the next round, unless this one finds a violation.
    let mut reusable = None;
    for number in numbers {
        let mut fixture = match reusable.take() {
            Some(fixture) => fixture,
            None => NamespacedCluster::new().await,
        };
        let violations = run_and_check_round(&mut fixture, number, &mut tally).await;
        if violations.is_empty() {
            reusable = Some(fixture);
        } else {
            let directory = fixture.test_cluster.cluster.keep_directory().display();
            println!(
                "  files kept in: {directory}\n  to reproduce: ROUNDS=1 FROM={number} cargo nextest run --test e2e namespaces::cuts --run-ignored all --no-capture"
            );
        }
        tally.violations.extend(violations);
    }
    tally.print(started_at.elapsed().as_secs());
    assert!(tally.violations.is_empty(), "{:#?}", tally.violations);
    assert!(tally.runs > 0);
}

/// Runs one round and returns its violations.
async fn run_and_check_round(
    fixture: &mut NamespacedCluster,
    number: u64,
    tally: &mut Tally,
) -> Vec<String> {
    let (cut, script) = round_for(number);
    let (name, step) = (cut.name(), script.step);
    println!(
        "cut {number}: {name} at {step} of node {}",
        script.nodes_before_fault + 1
    );
    let net = &fixture.net;
    // The partition replaces the fault that the script names.
    let inject_cut = async |test_cluster: &mut FaultCluster, _: &_, leader: &str, _: &str| {
        cut.inject(test_cluster, net, leader).await
    };
    let result = run_round_with(&mut fixture.test_cluster, &script, inject_cut).await;
    let leader_agreed = wait_for_agreed_leader(&fixture.test_cluster).await;
    // Check the trace in memory and again from its file. Both must give the same result.
    let path = trace_path(number);
    result.trace.write(&path).unwrap();
    let mut violations = rules::violations(&result.trace);
    if check_trace_file(&path) != violations {
        violations.push(format!(
            "checking the saved trace {} gives a different result",
            path.display()
        ));
    }
    violations.extend(extra_violations(&result));
    violations.extend(leader_agreed.err().map(|why| why.to_string()));
    println!("  {:?}, {} violations", result.statuses, violations.len());
    violations
        .iter()
        .for_each(|violation| println!("  {violation}"));
    tally.runs += 1;
    let fault_name = if result.injected { name } else { "not_reached" };
    *tally.faults.entry(fault_name).or_default() += 1;
    *tally.covered.entry(step.to_string()).or_default() += 1;
    for status in result.statuses {
        *tally.covered.entry(status).or_default() += 1;
    }
    let named = violations.into_iter();
    named
        .map(|violation| format!("cut {number}: {violation}"))
        .collect()
}

/// Checks what the trace rules do not: with a good release and a short outage, each database starts
/// once and nothing is rolled back.
fn extra_violations(result: &RoundResult) -> Vec<String> {
    let mut violations = result.errors.clone();
    if !result.injected {
        violations.push("the partition was never applied".to_owned());
    }
    if result.statuses != ["Completed"] {
        violations.push(format!("the plan ended {:?}", result.statuses));
    }
    violations.extend(rollback_violations(&result.trace));
    for name in &result.trace.header.nodes {
        let from_ms = result.trace.header.from_ms;
        let processes = result.trace.processes();
        let started =
            processes.filter(|process| process.database == *name && process.started_ms >= from_ms);
        let count = started.count();
        if count != 1 {
            violations.push(format!("{name} was started {count} times"));
        }
    }
    violations
}

/// Returns a violation for each event in the cluster's journal that shows a quorum loss or a
/// rollback.
fn rollback_violations(trace: &Trace) -> Vec<String> {
    let rollback_records = trace.facts().filter(|record| match &record.fact {
        Fact::QuorumLost { .. } => true,
        Fact::Granted { goal, .. } => goal != "update",
        Fact::PlanStatus { from, to, .. } | Fact::NodeStatus { from, to, .. } => {
            to == "RollingBack" && from != to
        }
        _ => false,
    });
    let messages = rollback_records.map(|record| format!("rolled back: {:?}", record.fact));
    messages.collect()
}

fn trace_path(number: u64) -> PathBuf {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("namespaces");
    std::fs::create_dir_all(&directory).unwrap();
    directory.join(format!("cut-{number}.jsonl"))
}

/// The totals of all rounds. `cargo xtask suites` parses the line that `print` writes.
#[derive(Default)]
struct Tally {
    runs: usize,
    violations: Vec<String>,
    /// The number of rounds with each kind of partition.
    faults: BTreeMap<&'static str, usize>,
    /// The number of rounds for each step and for each final plan status.
    covered: BTreeMap<String, usize>,
}

impl Tally {
    fn print(&self, seconds: u64) {
        let faults = self.faults.iter();
        let faults: Vec<String> = faults
            .map(|(name, count)| format!("{name}={count}"))
            .collect();
        let covered = self.covered.iter();
        let covered: Vec<String> = covered
            .map(|(name, count)| format!("{name}={count}"))
            .collect();
        println!(
            "net namespaces: runs={} violations={} seconds={seconds} faults: {} covered: {}",
            self.runs,
            self.violations.len(),
            faults.join(" "),
            covered.join(" ")
        );
    }
}

#[test]
fn rounds_cover_every_partition_and_step() {
    let pairs: std::collections::BTreeSet<_> = (0..FULL_COVERAGE_ROUNDS as u64)
        .map(round_for)
        .map(|(cut, script)| (cut, script.step.name()))
        .collect();
    assert_eq!(pairs.len(), FULL_COVERAGE_ROUNDS);
    let cuts = DEFAULT_ROUNDS.map(|number| round_for(number).0);
    assert_eq!(cuts, CUTS);
    let (_, last) = round_for(DEFAULT_ROUNDS[3]);
    assert_eq!(last.step, Step::Restarting);
}
