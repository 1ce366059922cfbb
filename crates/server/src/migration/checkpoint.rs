//! Proposes and applies the checkpoint, which makes all members identical after a migration.
//!
//! Daemons are upgraded at different log indexes. One member may have applied an entry with the old
//! build that another applies with this one, and the two builds can record different facts and
//! fields for it. Their state digests and the hash chains of their journals would never match again.
//!
//! The first leader therefore commits its own state and the end of its journal before it opens its
//! term, and every member replaces its copy. No committed entry is lost, because the leader has
//! applied all of them by then. A host that is upgraded later receives the same entries, or a Raft
//! snapshot from after them.
//!
//! A state can be larger than a log entry, so the checkpoint is compressed and sent in parts. The
//! parts wait in the state until the last one arrives, so that a restart does not lose them.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::migration::CheckpointPart;
use aegis_updates_cluster::state_machine::apply::apply_first_of_term;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::Position;
use aegis_updates_cluster::state_machine::table::{RowError, Stored};
use aegis_updates_cluster::state_machine::{persistence, table};
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::version::Cluster;
use aegis_updates_raft::application::{Applied, Column, Payload, Row};
use aegis_updates_raft::member::{Member, WriteError};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// The first byte of the payload, which distinguishes a checkpoint from other log entries. The second
/// byte is the cluster version.
const TAG: u8 = 2;
const PREFIX: [u8; 2] = [TAG, Cluster::CURRENT.0 as u8];
/// Small enough to replicate within one request's timeout on a slow link.
const PART_BYTES: usize = 256 << 10;
/// Effectively unlimited. A part that was given up could still be committed, and would then
/// invalidate the next attempt.
const PART_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// The journal is replaced starting this many log entries before the index at which the leader
/// migrated.
///
/// A member whose log ends before that index gets a Raft snapshot, because the leader purged its
/// log there. Any other member is behind only by the entries it had received and not yet applied.
const JOURNAL_OVERLAP: u64 = 10_000;

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    /// Every row of the leader's state, as key and value.
    state: Vec<(ByteBuf, ByteBuf)>,
    /// The index of the first entry whose records `journal` replaces.
    journal_from: u64,
    journal: Vec<(ByteBuf, ByteBuf)>,
}

/// The content of one log entry.
#[derive(Serialize, Deserialize)]
struct Entry {
    /// The log index at which the entry must be committed.
    index: u64,
    part: CheckpointPart,
    is_last: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the journal is not written yet")]
    JournalNotWritten,
    #[error("this member is no longer the leader")]
    NotLeader,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Row(#[from] RowError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

pub(crate) fn is_checkpoint(payload: &[u8]) -> bool {
    payload.first() == Some(&TAG)
}

/// Commits `state` as the checkpoint, while `member` is the leader of `term`.
pub(crate) async fn propose(member: &Member, term: u64, state: &State) -> Result<(), Error> {
    let migrated_at = state.head.migrated_at.unwrap_or_default();
    let journal_from = migrated_at.saturating_sub(JOURNAL_OVERLAP);
    let (from, to) = (Record::key(journal_from, 0), Record::key(u64::MAX, 0));
    // Read the whole range in ascending order.
    let journal = member.journal(&from, &to, usize::MAX, false)?;
    // The in-memory state is updated before its journal rows reach the store.
    let last_key = Record::key(state.head.journal.last_index, 0);
    let is_written = journal.last().is_some_and(|(key, _)| *key >= last_key);
    if state.head.journal.last_index > migrated_at && !is_written {
        return Err(Error::JournalNotWritten);
    }
    let state = state.clone();
    let payloads = run_blocking(move || encode(state, journal_from, journal)).await?;
    let mut progress = member.watch();
    for payload in payloads {
        // Each part counts as progress. Otherwise the term would open with an outage as long as the
        // wait for the other hosts' upgrade, and roll an open plan back.
        let committed = member.propose_in_term(term, Payload::new(payload), PART_TIMEOUT);
        tokio::select! {
            committed = committed => committed?,
            _ = progress.wait_for(|current| current.term != term) => return Err(Error::NotLeader),
        };
    }
    Ok(())
}

/// Returns the payloads of the entries that must directly follow the last one that `state` includes.
fn encode(
    mut state: State,
    journal_from: u64,
    journal: Vec<Stored>,
) -> Result<Vec<Vec<u8>>, Error> {
    state.checkpoint.clear();
    state.head.migrated_at = None;
    let to_bytes = |rows: Vec<Stored>| {
        let rows = rows.into_iter();
        rows.map(|(key, value)| (key.into(), value.into()))
            .collect()
    };
    let checkpoint = Checkpoint {
        state: to_bytes(persistence::all_rows(&state)?),
        journal_from,
        journal: to_bytes(journal),
    };
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&table::encode(&checkpoint)?)?;
    let compressed = encoder.finish()?;

    let mut chunks = compressed.chunks(PART_BYTES).zip(0..).peekable();
    let mut payloads = Vec::new();
    while let Some((chunk, number)) = chunks.next() {
        let entry = Entry {
            index: state.head.applied + 1 + number,
            part: CheckpointPart {
                number,
                bytes: chunk.to_vec().into(),
            },
            is_last: chunks.peek().is_none(),
        };
        payloads.push([&PREFIX, table::encode(&entry)?.as_slice()].concat());
    }
    Ok(payloads)
}

/// Applies one entry of a checkpoint. After the last one, `state` is the leader's, and the result has
/// the changes to the store.
pub(crate) fn apply(
    state: &mut State,
    position: Position,
    payload: &[u8],
) -> Result<Applied, Error> {
    apply_first_of_term(state, position);
    // The checkpoint of an earlier version is superseded by this version's, which follows it.
    let Some(body) = payload.strip_prefix(&PREFIX) else {
        return Ok(Applied::default());
    };
    let entry: Entry = table::decode("checkpoint", body)?;
    // Other entries were committed after the checkpoint was taken, and adopting it would undo them.
    // The leader proposes another one.
    if entry.index != position.index {
        return Ok(Applied::default());
    }
    if entry.part.number == 0 {
        state.checkpoint.clear();
    }
    state.checkpoint.insert(entry.part);
    match entry.is_last {
        true => adopt(state, position),
        false => Ok(Applied::default()),
    }
}

/// Replaces `state` by the checkpoint whose parts it holds.
fn adopt(state: &mut State, position: Position) -> Result<Applied, Error> {
    let parts = Vec::from_iter(state.checkpoint.values().map(|part| part.bytes.as_bytes()));
    let mut bytes = Vec::new();
    GzDecoder::new(parts.concat().as_slice()).read_to_end(&mut bytes)?;
    let checkpoint: Checkpoint = table::decode("checkpoint", &bytes)?;
    let to_stored = |(key, value): (ByteBuf, ByteBuf)| (key.into_vec(), value.into_vec());
    let row = |column, key, value| Row { column, key, value };

    // Delete every existing row, including those whose deletion is not written yet.
    let unwritten = persistence::take_changed_rows(state)?.into_iter();
    let stored = persistence::all_rows(state)?.into_iter();
    let keys = unwritten
        .map(|(key, _)| key)
        .chain(stored.map(|(key, _)| key));
    let mut rows = Vec::from_iter(keys.map(|key| row(Column::Application, key, None)));

    *state = persistence::restore(checkpoint.state.into_iter().map(to_stored))?;
    apply_first_of_term(state, position);
    let adopted = persistence::all_rows(state)?.into_iter();
    rows.extend(adopted.map(|(key, value)| row(Column::Application, key, Some(value))));
    let journal = checkpoint.journal.into_iter().map(to_stored);
    rows.extend(journal.map(|(key, value)| row(Column::Journal, key, Some(value))));
    Ok(Applied {
        rows,
        journal_truncate: Some(Record::key(checkpoint.journal_from, 0)),
        ..Applied::default()
    })
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::base::ids::MemberId;

    use super::*;

    const APPLIED: u64 = 50;

    fn at(index: u64) -> Position {
        Position {
            index,
            term: 3,
            leader: MemberId(1),
        }
    }

    /// Returns a converted state. `plans_created` tells the members apart.
    fn converted(plans_created: u64) -> State {
        let mut state = State::default();
        state.head.plans_created = plans_created;
        state.head.migrated_at = Some(APPLIED - plans_created);
        apply_first_of_term(&mut state, at(APPLIED));
        state
    }

    /// Returns journal rows that do not compress, and need several parts.
    fn journal() -> Vec<Stored> {
        let noise = |index: u64| Digest::of(&index.to_be_bytes()).as_bytes().to_vec();
        Vec::from_iter((0..20_000).map(|index| (Record::key(index, 0), noise(index))))
    }

    fn restarted(state: &State) -> State {
        persistence::restore(persistence::all_rows(state).unwrap().into_iter()).unwrap()
    }

    #[test]
    fn member_adopts_a_large_checkpoint_across_restarts() {
        let payloads = encode(converted(1), 0, journal()).unwrap();
        assert!(payloads.len() > 2);
        assert!(payloads.iter().all(|it| it.len() < 2 * PART_BYTES));
        let mut member = converted(2);
        let mut applied = Applied::default();
        for (index, payload) in (APPLIED + 1..).zip(&payloads) {
            assert_eq!(member.head.plans_created, 2);
            member = restarted(&member);
            applied = apply(&mut member, at(index), payload).unwrap();
        }
        assert_eq!(member.head.plans_created, 1);
        assert_eq!(member.head.migrated_at, None);
        assert_eq!(member.head.applied, APPLIED + payloads.len() as u64);
        assert!(member.checkpoint.is_empty());
        let rows = applied.rows.into_iter();
        let adopted = rows.filter(|row| row.column == Column::Journal);
        assert!(
            adopted
                .map(|row| (row.key, row.value.unwrap()))
                .eq(journal())
        );
    }

    #[test]
    fn next_leader_replaces_an_unfinished_checkpoint() {
        let unfinished = encode(converted(1), 0, journal()).unwrap();
        let mut members = [converted(2), converted(3)];
        for member in &mut members {
            apply(member, at(APPLIED + 1), &unfinished[0]).unwrap();
            apply(member, at(APPLIED + 2), &unfinished[1]).unwrap();
        }
        let payloads = encode(members[0].clone(), 0, Vec::new()).unwrap();
        for member in &mut members {
            apply(member, at(APPLIED + 3), &payloads[0]).unwrap();
        }
        assert_eq!(members[1].head.plans_created, 2);
        assert_eq!(restarted(&members[0]), restarted(&members[1]));
    }

    #[test]
    fn checkpoint_does_not_undo_an_entry_between_its_parts() {
        let payloads = encode(converted(1), 0, journal()).unwrap();
        let mut member = converted(2);
        apply(&mut member, at(APPLIED + 1), &payloads[0]).unwrap();
        for (index, payload) in (APPLIED + 3..).zip(&payloads[1..]) {
            assert_eq!(
                apply(&mut member, at(index), payload).unwrap(),
                Applied::default()
            );
        }
        assert_eq!(member.head.plans_created, 2);
        assert!(member.head.migrated_at.is_some());
    }

    #[test]
    fn checkpoint_of_an_earlier_version_is_skipped() {
        // Until version 7, a MessagePack map of four fields followed the tag.
        let mut member = converted(2);
        apply(&mut member, at(APPLIED + 1), &[TAG, 0x84]).unwrap();
        assert_eq!(member.head.applied, APPLIED + 1);
        assert!(member.head.migrated_at.is_some());
    }
}
