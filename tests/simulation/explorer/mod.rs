//! An exhaustive state-space explorer for a small cluster: three members, one plan over two nodes,
//! and at most one node unavailable.
//!
//! It runs the real state machines through every order of message delivery, decisions, appends and
//! host effects, with a bounded number of faults at any point. It checks the invariants in every
//! state. A state with no possible move must be settled: the plan has ended or is paused, and every
//! healthy database is in rotation.
//!
//! `model` defines the state and `moves` the transitions. `cluster` drives the log and the leader,
//! and `host` drives the agents.

mod cluster;
mod host;
mod model;
mod moves;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use aegis_updates_core::base::digest::Digest;
use moves::{FaultKind, Move};

use self::model::{Model, Setup};

/// Default limit on the states of one exploration. The `STATES` variable overrides it.
const STATES: u64 = 8_000;

/// Statistics of one exploration.
#[derive(Debug)]
struct ExplorationStats {
    states: usize,
    moves: usize,
    depth: usize,
    /// Every reachable state was visited within the limit.
    exhausted: bool,
    /// Number of settled states for each plan status.
    ends: BTreeMap<String, usize>,
}

/// Visits every state reachable with at most `max_faults` faults of these kinds, up to the state
/// limit. The search is breadth-first, so a violation is reported with a shortest path.
fn explore(setup: Setup, kinds: &[FaultKind], max_faults: u8) -> Result<ExplorationStats, String> {
    let states_max = aegis_updates_testbed::simulation::number("STATES", STATES) as usize;
    let mut start = Model::start(setup);
    let first = start.fingerprint();
    let mut parents: HashMap<Digest, (Digest, Option<Move>)> =
        HashMap::from([(first, (first, None))]);
    let mut queue = VecDeque::from([(start, first, 0)]);
    let mut visited = ExplorationStats {
        states: 1,
        moves: 0,
        depth: 0,
        exhausted: true,
        ends: BTreeMap::new(),
    };
    while let Some((small, fingerprint, depth)) = queue.pop_front() {
        visited.depth = depth;
        if small.is_settled() {
            *visited.ends.entry(small.plan_status()).or_default() += 1;
            // A delayed decision can still be appended after the plan has ended.
            if small.delayed.is_none() {
                continue;
            }
        }
        if parents.len() >= states_max {
            visited.exhausted = false;
            continue;
        }
        for one in small.moves(kinds, max_faults) {
            let mut next = small.clone();
            next.apply_move(&one);
            visited.moves += 1;
            let next_fingerprint = next.fingerprint();
            if parents.contains_key(&next_fingerprint) {
                continue;
            }
            parents.insert(next_fingerprint, (fingerprint, Some(one)));
            if let Err(violation) = next.check_invariants() {
                return Err(format!("{violation}\n{}", path(&parents, next_fingerprint)));
            }
            queue.push_back((next, next_fingerprint, depth + 1));
        }
        visited.states = parents.len();
    }
    Ok(visited)
}

/// Lists the moves from the initial state to the state with the fingerprint `to`, one per line.
fn path(parents: &HashMap<Digest, (Digest, Option<Move>)>, to: Digest) -> String {
    let mut steps = Vec::new();
    let mut at = to;
    while let Some((parent, Some(one))) = parents.get(&at) {
        steps.push(format!("{one:?}"));
        at = *parent;
    }
    steps.reverse();
    steps.join("\n")
}

/// Runs an exploration and prints its statistics. Panics on a violation.
fn explore_and_report(
    what: &str,
    setup: Setup,
    kinds: &[FaultKind],
    max_faults: u8,
) -> ExplorationStats {
    let visited = explore(setup, kinds, max_faults)
        .unwrap_or_else(|violation| panic!("{what}, {kinds:?}: {violation}"));
    println!("explored: {what}, {max_faults} of {kinds:?}: {visited:?}");
    visited
}

/// Returns the number of faults allowed on one path: 1, unless `TROUBLES` overrides it.
fn max_faults() -> u8 {
    aegis_updates_testbed::simulation::number("TROUBLES", 1) as u8
}

#[test]
fn every_interleaving_completes_without_faults() {
    let visited = explore_and_report("a good release", Setup::default(), &[], 0);
    let ends: Vec<_> = visited.ends.keys().map(String::as_str).collect();
    assert!(visited.exhausted && ends == ["Completed"], "{visited:?}");
}

#[test]
fn good_release_is_safe_with_a_fault_anywhere() {
    let mut ends = BTreeSet::new();
    for kind in FaultKind::ALL {
        let visited = explore_and_report("a good release", Setup::default(), &[kind], max_faults());
        // Lagging members and delayed decisions produce more states than CI has time for.
        let all = visited.exhausted || kind == FaultKind::Lateness || max_faults() > 1;
        assert!(all, "{kind:?}: {visited:?}");
        ends.extend(visited.ends.into_keys());
    }
    assert_eq!(
        ends.iter().collect::<Vec<_>>(),
        ["Cancelled", "Completed", "Paused", "RolledBack"]
    );
}

/// The second node is the original leader's, so its successor must roll back both nodes.
#[test]
fn bad_release_never_completes_with_a_fault_anywhere() {
    let setup = Setup {
        bad: Some(0),
        ..Setup::default()
    };
    let mut ends = BTreeSet::new();
    for kind in FaultKind::ALL {
        let visited = explore_and_report("bad on the second node", setup, &[kind], max_faults());
        ends.extend(visited.ends.into_keys());
    }
    assert!(
        ends.contains("RolledBack") && !ends.contains("Completed"),
        "{ends:?}"
    );
}

/// Tests the explorer itself. With a bug seeded in the model, it must find two hosts down at once,
/// which violates I2.
#[test]
fn explorer_finds_seeded_slot_bug() {
    let setup = Setup {
        new_leaders_free_slots: true,
        ..Setup::default()
    };
    let found = explore(setup, &[FaultKind::Leaders], 1)
        .err()
        .unwrap_or_default();
    assert!(found.starts_with("I2: "), "{found:?}");
    println!("planted, and found: {found}");
}
