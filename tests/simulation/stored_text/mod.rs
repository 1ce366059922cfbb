//! Checks that the replicated state machine computes the same state and journal (audit log) as
//! older releases did, including the messages that it stores. This applies at cluster version 1,
//! the compatibility level at which old and new daemons run together.
//!
//! The fixture holds Raft entries and the hashes that resulted from them. If the test fails, this
//! build would diverge from an older daemon in the same cluster. Fix the code, not the fixture. See
//! `aegis_updates_cluster::state_machine::stored_text`.

mod builder;
mod record;
mod scripts;

use std::path::PathBuf;

use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::apply::{apply, apply_first_of_term, apply_membership};
use aegis_updates_cluster::state_machine::commands::PausePlan;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::version::Cluster;
use aegis_updates_model::plans::strategy::Strategy;
use flate2::read::GzDecoder;
use serde::{Deserialize, Serialize};

use self::builder::{Log, PLAN, release};

/// The log of one cluster, from its first entry.
#[derive(Serialize, Deserialize)]
struct Recording {
    name: String,
    entries: Vec<Entry>,
}

/// One Raft entry, and the hashes to expect after it if it is a checkpoint.
#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    term: u64,
    leader: MemberId,
    payload: Payload,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expected: Option<Checkpoint>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Payload {
    /// The empty entry with which a leader starts its term.
    Blank,
    Membership {
        voters: Vec<MemberId>,
        members: Vec<MemberId>,
        joint: bool,
    },
    Submission(Box<Submission>),
}

/// The result of applying a log up to and including one entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Checkpoint {
    journal_chain: Digest,
    state_digest: Digest,
}

impl Entry {
    /// Applies this as the next entry, and returns the journal records that it produces.
    fn apply(&self, state: &mut State) -> Vec<Record> {
        let position = Position {
            index: state.head.applied + 1,
            term: self.term,
            leader: self.leader,
        };
        match &self.payload {
            Payload::Blank => {
                apply_first_of_term(state, position);
                Vec::new()
            }
            Payload::Membership {
                voters,
                members,
                joint,
            } => apply_membership(state, position, voters, members, *joint),
            Payload::Submission(submission) => apply(state, position, submission).facts,
        }
    }
}

impl Checkpoint {
    fn from_state(state: &State) -> Self {
        Self {
            journal_chain: state.head.journal.chain,
            state_digest: persistence::digest(state).expect("failed to encode the state"),
        }
    }
}

fn fixture_path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("stored_text/version-1.json.gz")
}

#[test]
fn version_1_logs_produce_the_recorded_state_and_journal() {
    let fixture = std::fs::read(fixture_path()).unwrap();
    let json = std::io::read_to_string(GzDecoder::new(fixture.as_slice())).unwrap();
    let recordings: Vec<Recording> = serde_json::from_str(&json).unwrap();
    assert!(!recordings.is_empty());
    for Recording { name, entries } in recordings {
        let mut state = State::default();
        for entry in &entries {
            let records = entry.apply(&mut state);
            if let Some(expected) = &entry.expected {
                let index = state.head.applied;
                let facts: Vec<_> = records.iter().map(|record| &record.fact).collect();
                assert_eq!(
                    &Checkpoint::from_state(&state),
                    expected,
                    "{name} diverged at or before entry {index}, which recorded {facts:#?}"
                );
            }
        }
        assert!(entries.last().is_some_and(|last| last.expected.is_some()));
        assert_eq!(state.head.version, Cluster::FIRST, "{name}");
    }
}

#[test]
fn stored_wording_follows_the_cluster_version() {
    for (version, expected) in [
        (Cluster::FIRST, "anna paused it"),
        (Cluster::SECOND, "anna paused the plan"),
    ] {
        let mut log = Log::with_formed_cluster(3);
        log.state.head.version = version;
        log.start(Some(release()), Strategy::default());
        log.append_as_admin(PausePlan { plan: PLAN });
        assert_eq!(log.state.plans[&PLAN].detail.as_deref(), Some(expected));
    }
}
