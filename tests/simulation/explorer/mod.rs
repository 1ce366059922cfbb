//! A state-space explorer for a small cluster: three members, one plan over two nodes,
//! and at most one node unavailable.
//!
//! It runs the real state machines through every order of message delivery, decisions, appends and
//! host effects, with a bounded number of faults at any point. It checks the invariants in every
//! state. A state with no possible move must be settled: the plan has ended or is paused, and every
//! healthy database is in rotation.
//!
//! Each search is exhaustive, and fails if it cannot finish, except that of `FaultKind::Lateness`.
//!
//! `model` defines the state and `moves` the transitions. `cluster` drives the log and the leader,
//! and `host` drives the agents.

mod cluster;
mod host;
mod model;
mod moves;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::variables::env_number;
use moves::{FaultKind, Move};

use self::model::{Model, Setup};

/// An exploration that finds more states fails, before it runs out of memory. The `STATES` variable
/// overrides the limit.
const DEFAULT_STATE_LIMIT: u64 = 1_000_000;

/// A lag can last for any time, so `Lateness` has infinitely many states. Its search covers only this
/// many, nearest to the start first. The model also lacks the leader's periodic ticks, without which
/// a lag of 10 s looks like a loss of quorum that never ends. The random seeds cover long lags.
const LATENESS_STATES: usize = 8_000;

/// Statistics of one exploration.
#[derive(Debug)]
struct ExplorationStats {
    states: usize,
    moves: usize,
    depth: usize,
    /// The search stopped at `LATENESS_STATES`.
    is_partial: bool,
    /// Number of settled states for each plan status.
    settled_by_status: BTreeMap<String, usize>,
}

/// Visits the states reachable with at most `max_faults` faults of these kinds. The search is
/// breadth-first, so a violation is reported with a shortest path.
fn explore(setup: Setup, kinds: &[FaultKind], max_faults: u8) -> Result<ExplorationStats, String> {
    let states_max = env_number("STATES").unwrap_or(DEFAULT_STATE_LIMIT) as usize;
    let mut start = Model::start(setup);
    let start_fingerprint = start.fingerprint();
    // Maps each visited state to its predecessor and the move that led from there.
    let mut parents: HashMap<Digest, (Digest, Option<Move>)> =
        HashMap::from([(start_fingerprint, (start_fingerprint, None))]);
    let mut queue = VecDeque::from([(start, start_fingerprint, 0)]);
    let mut stats = ExplorationStats {
        states: 1,
        moves: 0,
        depth: 0,
        is_partial: false,
        settled_by_status: BTreeMap::new(),
    };
    while let Some((model, fingerprint, depth)) = queue.pop_front() {
        stats.depth = depth;
        if model.is_settled() {
            *stats
                .settled_by_status
                .entry(model.plan_status())
                .or_default() += 1;
            // A delayed decision can still be appended after the plan has ended.
            if model.delayed.is_none() {
                continue;
            }
        }
        if kinds.contains(&FaultKind::Lateness) && parents.len() >= LATENESS_STATES {
            stats.is_partial = true;
            continue;
        }
        if parents.len() >= states_max {
            return Err(format!(
                "the search is incomplete after {states_max} states; raise STATES"
            ));
        }
        for next_move in model.moves(kinds, max_faults) {
            let mut next = model.clone();
            next.apply_move(&next_move);
            stats.moves += 1;
            let next_fingerprint = next.fingerprint();
            if parents.contains_key(&next_fingerprint) {
                continue;
            }
            parents.insert(next_fingerprint, (fingerprint, Some(next_move)));
            if let Err(violation) = next.check_invariants() {
                return Err(format!(
                    "{violation}\n{}",
                    format_path(&parents, next_fingerprint)
                ));
            }
            queue.push_back((next, next_fingerprint, depth + 1));
        }
        stats.states = parents.len();
    }
    Ok(stats)
}

/// Lists the moves from the initial state to the state with the fingerprint `to`, one per line.
fn format_path(parents: &HashMap<Digest, (Digest, Option<Move>)>, to: Digest) -> String {
    let mut steps = Vec::new();
    let mut current = to;
    while let Some((parent, Some(next_move))) = parents.get(&current) {
        steps.push(format!("{next_move:?}"));
        current = *parent;
    }
    steps.reverse();
    steps.join("\n")
}

/// Runs an exploration and prints its statistics. Panics on a violation.
fn explore_and_report(
    description: &str,
    setup: Setup,
    kinds: &[FaultKind],
    max_faults: u8,
) -> ExplorationStats {
    let stats = explore(setup, kinds, max_faults)
        .unwrap_or_else(|violation| panic!("{description}, {kinds:?}: {violation}"));
    println!("explored: {description}, {max_faults} of {kinds:?}: {stats:?}");
    stats
}

/// Returns the number of faults allowed on one path: 1, unless `TROUBLES` overrides it.
fn max_faults() -> u8 {
    env_number("TROUBLES").unwrap_or(1) as u8
}

/// The plan completes in every order of events.
#[test]
fn every_interleaving_completes_without_faults() {
    let stats = explore_and_report("a good release", Setup::default(), &[], 0);
    let final_statuses: Vec<_> = stats.settled_by_status.keys().map(String::as_str).collect();
    assert!(final_statuses == ["Completed"], "{stats:?}");
}

#[test]
#[ignore = "a long search: cargo xtask test --release simulation"]
fn good_release_is_safe_with_a_fault_anywhere() {
    let mut final_statuses = BTreeSet::new();
    for kind in FaultKind::ALL {
        let stats = explore_and_report("a good release", Setup::default(), &[kind], max_faults());
        final_statuses.extend(stats.settled_by_status.into_keys());
    }
    assert_eq!(
        final_statuses.iter().collect::<Vec<_>>(),
        ["Cancelled", "Completed", "Paused", "RolledBack"]
    );
}

/// The release fails on host 0. That is the original leader and is updated second, so its successor
/// must roll back both nodes.
#[test]
#[ignore = "a long search: cargo xtask test --release simulation"]
fn bad_release_never_completes_with_a_fault_anywhere() {
    let setup = Setup {
        bad_host: Some(0),
        ..Setup::default()
    };
    let mut final_statuses = BTreeSet::new();
    for kind in FaultKind::ALL {
        let stats = explore_and_report("bad on the second node", setup, &[kind], max_faults());
        final_statuses.extend(stats.settled_by_status.into_keys());
    }
    assert!(
        final_statuses.contains("RolledBack") && !final_statuses.contains("Completed"),
        "{final_statuses:?}"
    );
}

/// Tests the explorer itself. The seeded bug makes each new leader forget which nodes are being
/// updated. The explorer must then find two hosts down at once, which violates invariant I2.
#[test]
fn explorer_finds_seeded_slot_bug() {
    let setup = Setup {
        new_leaders_free_slots: true,
        ..Setup::default()
    };
    let error = explore(setup, &[FaultKind::Leaders], 1)
        .err()
        .unwrap_or_default();
    assert!(error.starts_with("I2: "), "{error:?}");
    println!("found the seeded bug: {error}");
}
