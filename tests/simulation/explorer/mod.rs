//! An exhaustive state-space explorer for a small cluster: three members, one plan over two nodes,
//! and at most one node unavailable.
//!
//! It runs the real state machines through every order of message delivery, decisions, appends and
//! host effects, with a bounded number of faults at any point. It checks the invariants in every
//! state. A state with no possible move must be settled.
//!
//! `model` defines the state and `moves` the transitions. `cluster` drives the log and the leader,
//! and `host` drives the agents.

mod group;
mod host;
mod moves;
mod small;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use aegis_updates_core::base::digest::Digest;
use moves::{Kind, Move};
use small::{Setup, Small};

/// Default limit on the states of one exploration. The `STATES` variable overrides it.
const STATES: u64 = 8_000;

/// Statistics of one exploration.
#[derive(Debug)]
struct Visited {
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
fn explore(setup: Setup, kinds: &[Kind], troubles: u8) -> Result<Visited, String> {
    let states_max = aegis_updates_testbed::simulation::number("STATES", STATES) as usize;
    let mut start = Small::start(setup);
    let first = start.fingerprint();
    let mut parents: HashMap<Digest, (Digest, Option<Move>)> =
        HashMap::from([(first, (first, None))]);
    let mut queue = VecDeque::from([(start, first, 0)]);
    let mut visited = Visited {
        states: 1,
        moves: 0,
        depth: 0,
        exhausted: true,
        ends: BTreeMap::new(),
    };
    while let Some((small, print, depth)) = queue.pop_front() {
        visited.depth = depth;
        if small.rests() {
            *visited.ends.entry(small.end()).or_default() += 1;
            // A delayed decision can still be appended after the plan has ended.
            if small.held.is_none() {
                continue;
            }
        }
        if parents.len() >= states_max {
            visited.exhausted = false;
            continue;
        }
        for one in small.moves(kinds, troubles) {
            let mut next = small.clone();
            next.take(&one);
            visited.moves += 1;
            let print_next = next.fingerprint();
            if parents.contains_key(&print_next) {
                continue;
            }
            parents.insert(print_next, (print, Some(one)));
            if let Err(wrong) = next.judge() {
                return Err(format!("{wrong}\n{}", path(&parents, print_next)));
            }
            queue.push_back((next, print_next, depth + 1));
        }
        visited.states = parents.len();
    }
    Ok(visited)
}

fn path(parents: &HashMap<Digest, (Digest, Option<Move>)>, to: Digest) -> String {
    let mut words = Vec::new();
    let mut at = to;
    while let Some((parent, Some(one))) = parents.get(&at) {
        words.push(format!("{one:?}"));
        at = *parent;
    }
    words.reverse();
    words.join("\n")
}

/// Runs an exploration and prints its statistics. Panics on a violation.
fn told(what: &str, setup: Setup, kinds: &[Kind], troubles: u8) -> Visited {
    let visited = explore(setup, kinds, troubles)
        .unwrap_or_else(|wrong| panic!("{what}, {kinds:?}: {wrong}"));
    println!("explored: {what}, {troubles} of {kinds:?}: {visited:?}");
    visited
}

/// Returns the number of faults allowed on one path: 1, unless `TROUBLES` overrides it.
fn troubles() -> u8 {
    aegis_updates_testbed::simulation::number("TROUBLES", 1) as u8
}

#[test]
fn without_trouble_every_order_completes() {
    let visited = told("a good release", Setup::default(), &[], 0);
    let ends: Vec<_> = visited.ends.keys().map(String::as_str).collect();
    assert!(visited.exhausted && ends == ["Completed"], "{visited:?}");
}

#[test]
fn a_good_release_with_a_trouble_anywhere() {
    let mut ends = BTreeSet::new();
    for kind in Kind::ALL {
        let visited = told("a good release", Setup::default(), &[kind], troubles());
        // Lagging members and delayed decisions produce more states than CI has time for.
        let all = visited.exhausted || kind == Kind::Lateness || troubles() > 1;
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
fn a_release_that_is_bad_on_the_second_node_with_a_trouble_anywhere() {
    let setup = Setup {
        bad: Some(0),
        ..Setup::default()
    };
    let mut ends = BTreeSet::new();
    for kind in Kind::ALL {
        let visited = told("bad on the second node", setup, &[kind], troubles());
        ends.extend(visited.ends.into_keys());
    }
    assert!(
        ends.contains("RolledBack") && !ends.contains("Completed"),
        "{ends:?}"
    );
}

/// Tests the explorer itself. With a bug seeded in the model, it must find two hosts down at once.
#[test]
fn a_leader_that_frees_slots_is_found() {
    let setup = Setup {
        new_leaders_free_slots: true,
        ..Setup::default()
    };
    let found = explore(setup, &[Kind::Leaders], 1)
        .err()
        .unwrap_or_default();
    assert!(found.starts_with("I2: "), "{found:?}");
    println!("planted, and found: {found}");
}
