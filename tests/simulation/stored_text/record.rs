//! Regenerates the fixture with which the state machine is checked for compatibility with older
//! releases. The fixture holds Raft logs, with checkpoints (expected hashes of the state and
//! journal).
//!
//! The logs come from `scripts` and from random simulation runs. A log is kept only if it makes the
//! state machine store a message in `PHRASES` that no earlier log did.

use std::fs::File;

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_testbed::simulation::world::{World, log};
use flate2::Compression;
use flate2::write::GzEncoder;

use super::{Checkpoint, Entry, Payload, Recording, fixture_path, scripts};

/// Only seeds below this are searched for missing phrases.
const SEEDS_MAX: u64 = 400;

/// A distinctive part of each message that the fixture must cover. These are the frozen wordings of
/// cluster version 1, so they must not be reworded.
const PHRASES: &[&str] = &[
    "an alarm: ",
    "has no rollback target",
    "is not rolled any more: ",
    "it failed in plan ",
    "whoever signed it has revoked it: ",
    "put it into quarantine: ",
    "cannot begin any more: ",
    "it was updated, and is on ",
    "somebody stopped it",
    "the plan turned before it was tried again",
    "went first, and is well",
    "went first, and are well",
    "an operator is needed at ",
    "skipped: n",
    "with the new settings: ",
    "still on the new release: ",
    "there is no way back from this release",
    "going back would give up what clients wrote on ",
    "n2 failed: ",
    "expired before it was executed",
    "its snapshot was not taken: ",
    "everything is taken back unless it is paused",
    "its leader applied no entry for ",
    "no entry was committed for ",
    "an entry was not committed for ",
    "databases do not serve: ",
    "members or administrators changed meanwhile",
    "made no backup in time",
    "made no backup: ",
    "the cluster was not quiet all the time",
    "the records are others than ",
    "had to hold the same records",
    "gave it up",
    "leadership could not be handed over",
    "was silent",
    "its host does not answer",
    "no reason was given",
    "to another goal",
    "not healthy on the plan's binary",
    "not healthy on its rollback target",
    "the host answered and the database is healthy",
    "the host answered and never touched the database",
    "released by an operator",
    "somebody else changed ",
    "paused it",
    "(the cluster)",
    "skipped by an operator",
    "a host in hand did not answer",
    "no node made progress within ",
    "rollback_deadline passed; ",
    " in Verifying: ",
    "and 3 more",
    "verify 2m → ",
    "url http://origin/new → ",
    "sha256 ",
    "demote n",
    "promote n",
    "remove n",
    "add n",
    "add member ",
    "role=replica",
];

/// Run this only to add coverage, and only on a commit at which the existing fixture passes.
#[test]
#[ignore = "overwrites the fixture"]
fn record_fixture() {
    let mut missing = PHRASES.to_vec();
    let mut recordings = Vec::new();
    for (name, entries) in scripts::all() {
        recordings.extend(record(name.to_owned(), entries, &mut missing));
    }
    // Odd seeds run at cluster version 1.
    for seed in (1..SEEDS_MAX).step_by(2) {
        if missing.is_empty() {
            break;
        }
        // `false`: the trace is not stored.
        let entries = committed_entries(&crate::simulate(seed, false));
        recordings.extend(record(format!("seed {seed}"), entries, &mut missing));
    }
    assert!(missing.is_empty(), "no log produced {missing:#?}");
    let mut file = GzEncoder::new(File::create(fixture_path()).unwrap(), Compression::best());
    serde_json::to_writer(&mut file, &recordings).unwrap();
    file.finish().unwrap();
}

/// Adds a checkpoint to each entry that stores a missing phrase, and truncates the log after the
/// last one. Returns `None` if the log adds no coverage.
fn record(name: String, mut entries: Vec<Entry>, missing: &mut Vec<&str>) -> Option<Recording> {
    let mut state = State::default();
    for entry in &mut entries {
        let records = entry.apply(&mut state);
        let facts: Vec<_> = records.iter().map(|record| &record.fact).collect();
        let details: Vec<_> = state.plans.values().map(|plan| &plan.detail).collect();
        let stored = format!("{facts:?} {details:?}");
        let before = missing.len();
        missing.retain(|phrase| !stored.contains(phrase));
        entry.expected = (missing.len() < before).then(|| Checkpoint::from_state(&state));
    }
    let last = entries.iter().rposition(|entry| entry.expected.is_some())?;
    entries.truncate(last + 1);
    Some(Recording { name, entries })
}

/// Returns the committed log of a simulated cluster.
pub fn committed_entries(world: &World) -> Vec<Entry> {
    let entries = (0..world.log.len()).map(|index| world.log.entry(index).1.clone());
    let convert = |entry: log::Entry| Entry {
        term: entry.term,
        leader: entry.leader,
        payload: match entry.payload {
            log::Payload::Blank => Payload::Blank,
            log::Payload::Membership {
                voters,
                members,
                joint,
            } => Payload::Membership {
                voters,
                members,
                joint,
            },
            log::Payload::Submission(submission) => Payload::Submission(submission),
        },
        expected: None,
    };
    entries.map(convert).collect()
}
