//! Adapts the deterministic state machine in `aegis_updates_cluster::state_machine` to the Raft
//! crate's `Application` trait.
//!
//! It decodes each committed entry, applies it, converts the changes to storage rows, and publishes
//! the new state to readers. This file also defines the encoding of submissions and of their
//! replies.
//!
//! A state snapshot is a digest of the operator-managed state, signed by a majority. It starts with
//! an entry that raises a write fence, which blocks changes to that state. This file captures the
//! state and its digest at that entry.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_cluster::state_machine::{apply, managed_state, persistence, snapshots};
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, SnapshotId};
use aegis_updates_model::base::msgpack::{self, INITIAL_CAPACITY};
use aegis_updates_raft::application::{
    Application, Applied, Column, EntryContext, EntryKind, RestoreError, Row, StoredRow,
};
use aegis_updates_raft::fatal::Fatal;
use anyhow::anyhow;
use tokio::sync::watch;
use tokio::time::Instant;

use super::journal_buffer::JournalBuffer;
use super::service::{CapturedState, JournalCursor};
use crate::migration::{self, checkpoint};

/// The first byte of a submission's payload, which identifies its encoding. A migration checkpoint
/// uses 2.
const LAYOUT: u8 = 1;

/// Applies committed entries to the state in `PublishedState`.
pub struct StateMachine {
    published: Arc<PublishedState>,
    /// Stops the daemon if an entry cannot be applied or its changes cannot be stored. Continuing
    /// would lose them.
    fatal: Fatal,
}

/// The latest applied state, shared with readers, and the channels that announce changes to it.
///
/// A reader can hold its copy indefinitely. Copies share their rows (see `base::shared`), and
/// applying an entry copies only the rows that it changes.
#[derive(Debug)]
pub struct PublishedState {
    state: RwLock<Arc<State>>,
    last_applied: watch::Sender<LastApplied>,
    index: watch::Sender<u64>,
    /// The newest records of the journal, the cluster's audit log.
    recent: Mutex<JournalBuffer>,
    /// This member's digest of the operator-managed state, as of the latest state snapshot's write
    /// fence.
    snapshot_digest: watch::Sender<Option<StateSnapshotDigest>>,
    /// The state as of that write fence.
    captured: Mutex<Option<CapturedState>>,
}

/// A state snapshot's ID, and the digest that this member computed for it.
pub(crate) type StateSnapshotDigest = (SnapshotId, Digest);

/// The index of the last applied entry, and when it was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastApplied {
    pub index: u64,
    pub applied_at: Instant,
}

impl StateMachine {
    pub fn new(fatal: Fatal) -> (Self, Arc<PublishedState>) {
        let last_applied = LastApplied {
            index: 0,
            applied_at: Instant::now(),
        };
        let published = Arc::new(PublishedState {
            state: RwLock::default(),
            last_applied: watch::channel(last_applied).0,
            index: watch::channel(0).0,
            recent: Mutex::default(),
            snapshot_digest: watch::channel(None).0,
            captured: Mutex::default(),
        });
        let machine = Self {
            published: published.clone(),
            fatal,
        };
        (machine, published)
    }
}

impl PublishedState {
    pub fn state(&self) -> Arc<State> {
        self.state
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns a receiver that is notified after each batch of applied entries.
    pub(crate) fn watch(&self) -> watch::Receiver<LastApplied> {
        self.last_applied.subscribe()
    }

    /// Like `watch`, but carries only the applied index.
    pub(crate) fn watch_index(&self) -> watch::Receiver<u64> {
        self.index.subscribe()
    }

    pub(crate) fn watch_snapshot_digest(&self) -> watch::Receiver<Option<StateSnapshotDigest>> {
        self.snapshot_digest.subscribe()
    }

    pub(crate) fn captured(&self) -> Option<CapturedState> {
        let captured = self.captured.locked();
        captured.clone()
    }

    pub fn last_applied(&self) -> LastApplied {
        *self.last_applied.borrow()
    }

    /// Returns the journal records after `after`, oldest first, or `None` if some are no longer in
    /// memory.
    pub(crate) fn recent(&self, after: JournalCursor, limit: usize) -> Option<Vec<Arc<Record>>> {
        let recent = self.recent.locked();
        recent.after(after, limit)
    }

    fn buffer_records(&self, records: Vec<Record>) {
        let mut recent = self.recent.locked();
        recent.add(records);
    }

    /// Replaces the whole state, empties the journal buffer and wakes the watchers.
    fn replace(&self, state: State) {
        let index = state.head.applied;
        *self.recent.locked() = JournalBuffer::after_entry(state.head.journal.last_index);
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(state);
        self.set_last_applied(index);
        self.wake();
    }

    /// Updates the last applied entry without waking any watcher.
    fn set_last_applied(&self, index: u64) {
        let at = Instant::now();
        self.last_applied.send_if_modified(|last_applied| {
            *last_applied = LastApplied {
                index,
                applied_at: at,
            };
            // Reporting "not modified" suppresses the notification.
            false
        });
    }

    fn wake(&self) {
        self.last_applied.send_modify(|_| {});
        self.index.send_replace(self.last_applied().index);
    }
}

impl StateMachine {
    /// Applies an entry of the checkpoint that ends a migration.
    fn apply_checkpoint(&self, position: Position, payload: &[u8]) -> Applied {
        let mut state = State::clone(&self.published.state());
        match checkpoint::apply(&mut state, position, payload) {
            Ok(applied) => {
                self.published.replace(state);
                applied
            }
            Err(why) => {
                self.fatal.trip(format!("entry {}: {why}", position.index));
                Applied::default()
            }
        }
    }

    /// If the entry at `index` raised a write fence, captures the state and its digest for the
    /// state snapshot. This must happen immediately, because the next entry can change the state.
    fn capture_snapshot(&self, state: &State, index: u64) {
        if let Some(id) = snapshots::captured_at(state, index) {
            let captured = Some((id, Arc::new(state.clone())));
            *self.published.captured.locked() = captured;
            match managed_state::digest(state) {
                Ok(digest) => drop(
                    self.published
                        .snapshot_digest
                        .send_replace(Some((id, digest))),
                ),
                Err(error) => self.fatal.trip(error),
            }
        }
    }
}

impl Application for StateMachine {
    fn apply(&mut self, entry: &EntryContext, payload: &[u8]) -> Applied {
        if self.fatal.reason().is_some() {
            return Applied::default();
        }
        let position = Position {
            index: entry.index,
            term: entry.term,
            leader: MemberId(entry.leader),
        };
        if checkpoint::is_checkpoint(payload) {
            return self.apply_checkpoint(position, payload);
        }
        let mut published = self
            .published
            .state
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let state = Arc::make_mut(&mut published);
        let pruned = state.head.journal.pruned;
        let mut reply = Vec::new();
        // Apply the entry. `facts` are the journal records that it produces.
        let facts = match &entry.kind {
            EntryKind::FirstOfTerm => {
                apply::apply_first_of_term(state, position);
                Vec::new()
            }
            EntryKind::Membership(membership) => {
                let voters: Vec<_> = membership.voter_ids().into_iter().map(MemberId).collect();
                let members: Vec<_> = membership.nodes.keys().copied().map(MemberId).collect();
                let joint = membership.voters.len() > 1;
                apply::apply_membership(state, position, &voters, &members, joint)
            }
            EntryKind::Normal { .. } => match apply_payload(state, position, payload) {
                Ok((result, facts)) => {
                    reply = encode_reply(&result);
                    facts
                }
                Err(why) => {
                    self.fatal.trip(format!("entry {}: {why:#}", entry.index));
                    return Applied::default();
                }
            },
        };
        self.capture_snapshot(state, entry.index);
        let rows = facts.iter().map(journal_row).collect();
        // If the entry pruned the journal, have the store delete the rows before the first retained
        // index.
        let first_retained = state.head.journal.pruned + 1;
        let prune_before_key =
            (first_retained > pruned + 1).then(|| Record::key(first_retained, 0));
        // Publish the journal records before the state. A reader that sees a finished plan expects
        // to find the records of its completion.
        self.published.buffer_records(facts);
        self.published.set_last_applied(entry.index);
        Applied {
            reply,
            rows,
            journal_prune_before: prune_before_key,
            journal_truncate: None,
        }
    }

    fn take_rows(&mut self) -> Vec<Row> {
        if self.fatal.reason().is_some() {
            return Vec::new();
        }
        let mut published = self
            .published
            .state
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let state = Arc::make_mut(&mut published);
        let changed = persistence::take_changed_rows(state).unwrap_or_else(|error| {
            self.fatal.trip(error);
            Vec::new()
        });
        drop(published);
        let to_row = |(key, value)| Row {
            column: Column::Application,
            key,
            value,
        };
        changed.into_iter().map(to_row).collect()
    }

    /// Wakes the watchers once per batch. A woken reader locks the state, which would delay the
    /// remaining entries.
    fn caught_up(&mut self) {
        self.published.wake();
    }

    fn restore(&mut self, rows: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError> {
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        let state = persistence::restore(rows.into_iter())
            .map_err(|error| RestoreError(error.to_string()))?;
        self.published.replace(state);
        Ok(())
    }
}

/// Decodes and applies a command. Returns its result and its journal records, or an error if this
/// daemon cannot decode it.
fn apply_payload(
    state: &mut State,
    position: Position,
    payload: &[u8],
) -> anyhow::Result<(Result<Reply, Refusal>, Vec<Record>)> {
    if payload.is_empty() {
        // No version can decode an empty entry, so every member applies it as a no-op.
        apply::apply_first_of_term(state, position);
        let detail = "an entry is empty".to_owned();
        return Ok((Err(Refusal::Internal { detail }), Vec::new()));
    }
    let submission = decode_submission(payload)?;
    let outcome = apply::apply(state, position, &submission);
    Ok((outcome.result, outcome.facts))
}

fn journal_row(record: &Record) -> Row {
    let mut value = Vec::with_capacity(INITIAL_CAPACITY);
    // Serialization cannot fail, because a record is plain data with string keys. If it did, the
    // row would still occupy its position.
    let _ = serde_json::to_writer(&mut value, record);
    Row {
        column: Column::Journal,
        key: Record::key(record.index, record.ordinal),
        value: Some(value),
    }
}

/// Encodes a submission as the payload of a log entry.
pub fn encode_submission(submission: &Submission) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    bytes.push(LAYOUT);
    rmp_serde::encode::write_named(&mut bytes, submission)?;
    Ok(bytes)
}

/// Decodes the payload of a log entry. A daemon can decode every entry that it proposes, so a
/// failure means that a newer daemon wrote it.
pub fn decode_submission(payload: &[u8]) -> anyhow::Result<Submission> {
    let unrecognized = |why: String| {
        anyhow!("this daemon does not recognize the entry ({why}); start the newer daemon")
    };
    match payload.split_first() {
        Some((&LAYOUT, body)) => msgpack::decode(body)
            .or_else(|error| migration::parse_submission(body).ok_or(error))
            .map_err(|error| unrecognized(error.to_string())),
        layout => Err(unrecognized(format!(
            "found layout {:?}, expected {LAYOUT}",
            layout.map(|(layout, _)| layout)
        ))),
    }
}

fn encode_reply(result: &Result<Reply, Refusal>) -> Vec<u8> {
    // Encoding plain data cannot fail. If it did, the empty reply would correctly be reported as an
    // unknown outcome.
    rmp_serde::to_vec_named(result).unwrap_or_default()
}

/// Decodes the reply that `StateMachine` returned for an entry.
pub fn decode_reply(bytes: &[u8]) -> Result<Result<Reply, Refusal>, rmp_serde::decode::Error> {
    msgpack::decode(bytes)
}

#[cfg(test)]
mod tests {
    use aegis_updates_cluster::state_machine::commands::{Command, CreateToken, Settings, Tick};
    use aegis_updates_cluster::state_machine::state::Cluster;
    use aegis_updates_model::access::principal::Principal;
    use aegis_updates_model::access::token::Permission;
    use aegis_updates_model::base::version;
    use serde_json::json;

    use super::*;

    const NEWER: version::Cluster = version::Cluster(version::Cluster::CURRENT.0 + 1);

    fn entry(index: u64) -> EntryContext {
        EntryContext {
            index,
            term: 1,
            leader: 1,
            kind: EntryKind::Normal { opening: false },
        }
    }

    fn submission(command: Command) -> Submission {
        let member = MemberId(1);
        Submission {
            elapsed_ms: 0,
            run_ms: None,
            wall_ms: 0,
            actor: Principal::Member { member },
            reason: None,
            request: None,
            command,
        }
    }

    /// Returns the state of an initialized cluster that member 1 leads in term 1.
    fn formed_state() -> State {
        let mut state = State::default();
        state.head.cluster = Some(Cluster {
            id: "c".to_owned(),
            incarnation: 1,
            settings: Settings {
                quorum_loss_grace_ms: 1,
                voters_max: 1,
                ..Settings::default()
            },
        });
        state.head.term.number = 1;
        state.head.term.leader = Some(MemberId(1));
        state.head.term.opened = true;
        state
    }

    fn restored(state: &State) -> Result<(StateMachine, Arc<PublishedState>, Fatal), RestoreError> {
        let fatal = Fatal::new(|_| {});
        let (mut machine, published) = StateMachine::new(fatal.clone());
        let rows = persistence::all_rows(state).unwrap();
        machine.restore(&mut rows.into_iter().map(Ok))?;
        Ok((machine, published, fatal))
    }

    /// Asserts that the entry is fatal: neither it nor the next entry is applied, and no rows are
    /// written.
    fn assert_fatal_entry(bytes: &[u8]) {
        let (mut machine, published, fatal) = restored(&formed_state()).unwrap();
        assert_eq!(machine.apply(&entry(7), bytes), Applied::default());
        let reason = fatal.reason().unwrap();
        assert!(reason.starts_with("entry 7: "), "{reason}");
        assert!(reason.contains("start the newer daemon"), "{reason}");
        let tick = submission(Command::Tick(Tick { previous_ms: 1 }));
        let tick = encode_submission(&tick).unwrap();
        assert_eq!(machine.apply(&entry(8), &tick), Applied::default());
        assert_eq!(machine.take_rows(), []);
        assert_eq!(published.last_applied().index, 0);
    }

    fn create_token_entry(number: u64) -> Vec<u8> {
        let create = submission(Command::CreateToken(CreateToken {
            id: format!("token-{number}"),
            hash: Digest::of(&number.to_be_bytes()),
            grants: Permission::Join,
            ttl_ms: 1_000,
            key: None,
        }));
        encode_submission(&create).unwrap()
    }

    /// Otherwise a single client that waits for a plan would make every entry copy the whole state.
    #[test]
    fn apply_copies_only_changed_rows_while_state_is_held() {
        let (mut machine, published, fatal) = restored(&formed_state()).unwrap();
        for number in 1..=1_000 {
            machine.apply(&entry(number), &create_token_entry(number));
        }
        let held = published.state();
        machine.apply(&entry(1_001), &create_token_entry(1_001));
        let current = published.state();
        assert_eq!((held.tokens.len(), current.tokens.len()), (1_000, 1_001));
        assert_eq!(fatal.reason(), None);
        let copied = |id: &&String| !std::ptr::eq(&held.tokens[*id], &current.tokens[*id]);
        assert_eq!(held.tokens.keys().filter(copied).count(), 0, "rows copied");
    }

    #[test]
    fn unknown_entry_stops_the_member() {
        let known = submission(Command::Tick(Tick { previous_ms: 1 }));
        let mut newer = serde_json::to_value(&known).unwrap();
        newer["command"] = json!({ "Annex": { "where": "there" } });
        let mut bytes = vec![LAYOUT];
        rmp_serde::encode::write_named(&mut bytes, &newer).unwrap();
        assert_fatal_entry(&bytes);
        assert_fatal_entry(&[u8::MAX, 1, 2, 3]);
    }

    #[test]
    fn unknown_field_is_ignored() {
        let known = submission(Command::Tick(Tick { previous_ms: 1 }));
        let mut newer = serde_json::to_value(&known).unwrap();
        newer["command"]["Tick"]["beat"] = json!(3);
        let mut bytes = vec![LAYOUT];
        rmp_serde::encode::write_named(&mut bytes, &newer).unwrap();
        assert_eq!(decode_submission(&bytes).unwrap(), known);
    }

    #[test]
    fn unapplied_raise_of_the_version_changes_nothing() {
        let known = submission(Command::Tick(Tick { previous_ms: 1 }));
        let mut raise = serde_json::to_value(&known).unwrap();
        raise["command"] = json!({ "RaiseVersion": { "to": 7, "supported": {} } });
        let mut bytes = vec![LAYOUT];
        rmp_serde::encode::write_named(&mut bytes, &raise).unwrap();
        let (mut machine, published, fatal) = restored(&formed_state()).unwrap();
        machine.apply(&entry(7), &bytes);
        assert_eq!(fatal.reason(), None);
        assert_eq!(published.state().head.applied, 7);
        assert_eq!(published.state().head.version, version::Cluster::CURRENT);
    }

    #[test]
    fn restore_rejects_unsupported_version() {
        let mut state = formed_state();
        state.head.version = NEWER;
        let error = restored(&state).map(drop).unwrap_err();
        let expected = format!("the cluster is at version {NEWER}");
        assert!(error.0.contains(&expected), "{error}");
        assert!(error.0.ends_with("start the newer daemon"), "{error}");
    }
}
