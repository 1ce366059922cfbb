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
pub mod network;
mod reachability;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::tally::Tally;
use aegis_updates_testbed::trace::Trace;
use cuts::{CUTS, Cut, wait_for_agreed_leader};

use crate::roll_tracker::NAMES;
use crate::rounds::fault_cluster::FaultCluster;
use crate::rounds::runner::{RoundResult, run_round_with};
use crate::rounds::script::{FaultKind, FaultTarget, Random, ReleaseKind, Script};
use crate::rounds::{save_and_check, selected_rounds};

/// One round for each kind of partition. The last applies it while the database being updated is
/// down.
const DEFAULT_ROUNDS: [u64; 4] = [0, 1, 2, 19];
/// The number of rounds that covers every pair of partition and step.
const FULL_COVERAGE_ROUNDS: usize = 36;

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
    let numbers = selected_rounds(&DEFAULT_ROUNDS);
    let mut tally = Tally::new("namespaces");
    // Reuse the cluster for the next round, unless this one finds a violation.
    let mut reusable = None;
    for number in numbers {
        let mut fixture = match reusable.take() {
            Some(fixture) => fixture,
            None => FaultCluster::in_namespaces().await,
        };
        let violations = run_and_check_round(&mut fixture, number, &mut tally).await;
        if violations.is_empty() {
            reusable = Some(fixture);
        } else {
            let directory = fixture.cluster.keep_directory().display();
            println!(
                "  files kept in: {directory}\n  to reproduce: ROUNDS=1 FROM={number} cargo nextest run --test e2e namespaces::cuts --run-ignored all --no-capture"
            );
        }
        tally.violations.extend(violations);
    }
    tally.finish();
}

/// Runs one round and returns its violations.
async fn run_and_check_round(
    fixture: &mut FaultCluster,
    number: u64,
    tally: &mut Tally,
) -> Vec<String> {
    let (cut, script) = round_for(number);
    let (name, step) = (cut.name(), script.step);
    println!(
        "cut {number}: {name} at {step} of node {}",
        script.nodes_before_fault + 1
    );
    let net = &fixture.network.clone().unwrap();
    // The partition replaces the fault that the script names.
    let inject_cut = async |test_cluster: &mut FaultCluster, _: &_, leader: &str, _: &str| {
        cut.inject(test_cluster, net, leader).await
    };
    let result = run_round_with(fixture, &script, inject_cut).await;
    let leader_agreed = wait_for_agreed_leader(fixture).await;
    let mut violations = save_and_check(&result.trace, &format!("namespaces/cut-{number}"));
    violations.extend(extra_violations(&result));
    violations.extend(leader_agreed.err().map(|why| why.to_string()));
    println!("  {:?}, {} violations", result.statuses, violations.len());
    violations
        .iter()
        .for_each(|violation| println!("  {violation}"));
    let fault_name = if result.injected { name } else { "not_reached" };
    tally.count_run(fault_name);
    tally.cover(step.to_string());
    for status in result.statuses {
        tally.cover(status);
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
