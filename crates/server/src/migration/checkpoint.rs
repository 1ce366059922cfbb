//! Proposes and applies the checkpoint, a Raft log entry that makes all members identical after
//! their data is migrated from the old on-disk format (format 1).
//!
//! Daemons stop at different log indexes. One member may have applied an entry with the old build
//! that another applies with this one, and the two builds record different audit events and fields
//! for it. Their state digests and the hash chains of their audit journals would then never match
//! again.
//!
//! The first leader therefore commits its own state and the end of its journal before any other
//! entry of its term, and every member replaces its copy. No committed entry is lost, because the
//! leader has applied all of them by then.

use std::time::Duration;

use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::apply::apply_first_of_term;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::Position;
use aegis_updates_cluster::state_machine::table::{RowError, Stored};
use aegis_updates_cluster::state_machine::{persistence, table};
use aegis_updates_model::base::base64::Base64;
use aegis_updates_raft::application::{Applied, Column, Payload, Row};
use aegis_updates_raft::member::{Member, WriteError};
use serde::{Deserialize, Serialize};

/// The first byte of the payload, which distinguishes a checkpoint from other log entries.
const CHECKPOINT_TAG: u8 = 2;

/// The journal is replaced starting this many log entries before the index at which the leader
/// migrated.
///
/// A member whose log ends before that index gets a Raft snapshot, because the leader purged its
/// log there. Any other member is behind only by the entries it had received and not yet applied.
const JOURNAL_OVERLAP: u64 = 1_000;

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    /// The index of the last entry that `state` includes.
    index: u64,
    /// Every row of the leader's state, as key and value.
    state: Vec<(Base64, Base64)>,
    /// The index of the first entry whose records `journal` replaces.
    journal_from: u64,
    journal: Vec<(Base64, Base64)>,
}

pub(crate) fn is_checkpoint(payload: &[u8]) -> bool {
    payload.first() == Some(&CHECKPOINT_TAG)
}

/// Why a checkpoint was not committed. The leader tries again.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProposeError {
    #[error("the journal is not written yet")]
    JournalNotWritten,
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Encode(#[from] RowError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Proposes `state` as the checkpoint, if `member` is still the leader of `term`.
pub(crate) async fn propose(
    member: &Member,
    term: u64,
    state: &State,
    timeout: Duration,
) -> Result<(), ProposeError> {
    // `head` is the cluster metadata. `migrated_at` is the log index at which this member migrated.
    let migrated_at = state.head.migrated_at.unwrap_or_default();
    let journal_from = migrated_at.saturating_sub(JOURNAL_OVERLAP);
    let (from, to) = (Record::key(journal_from, 0), Record::key(u64::MAX, 0));
    // Read the whole range in ascending order.
    let journal = member.journal(&from, &to, usize::MAX, false)?;
    // The in-memory state is updated before its journal rows reach the store. Fail if the newest
    // rows are still missing.
    let last_key = Record::key(state.head.journal.last_index, 0);
    let is_written = journal.last().is_some_and(|(key, _)| *key >= last_key);
    if state.head.journal.last_index > migrated_at && !is_written {
        return Err(ProposeError::JournalNotWritten);
    }
    let encode = |rows: Vec<Stored>| {
        let rows = rows.into_iter();
        rows.map(|(key, value)| (key.into(), value.into()))
            .collect()
    };
    let checkpoint = Checkpoint {
        index: state.head.applied,
        state: encode(persistence::all_rows(state)?),
        journal_from,
        journal: encode(journal),
    };
    // `opening` marks the first application entry of the leader's term.
    let payload = Payload::opening([vec![CHECKPOINT_TAG], table::encode(&checkpoint)?].concat());
    member.propose_in_term(term, payload, timeout).await?;
    Ok(())
}

/// Replaces `state` by the checkpoint in `payload`, and returns the changes to the store.
pub(crate) fn apply(
    state: &mut State,
    position: Position,
    payload: &[u8],
) -> Result<Applied, RowError> {
    let checkpoint: Checkpoint = table::decode("checkpoint", payload.get(1..).unwrap_or_default())?;
    if checkpoint.index.checked_add(1) != Some(position.index) {
        // Other entries were committed after the checkpoint was taken, and adopting it would undo
        // them. Treat it as an empty entry, which only advances the term and the applied index. The
        // leader then proposes another checkpoint.
        apply_first_of_term(state, position);
        return Ok(Applied::default());
    }
    let decode =
        |(key, value): &(Base64, Base64)| (key.as_bytes().to_vec(), value.as_bytes().to_vec());
    let row = |column, key, value| Row { column, key, value };
    // Delete every existing row. A row whose value is `None` is a deletion.
    let unwritten_keys = persistence::take_changed_rows(state)?
        .into_iter()
        .map(|(key, _)| key);
    let stored_keys = persistence::all_rows(state)?
        .into_iter()
        .map(|(key, _)| key);
    let mut rows: Vec<Row> = unwritten_keys
        .chain(stored_keys)
        .map(|key| row(Column::Application, key, None))
        .collect();

    // Adopt the leader's state and mark the migration as complete.
    *state = persistence::restore(checkpoint.state.iter().map(decode))?;
    state.head.migrated_at = None;
    apply_first_of_term(state, position);

    // Write the adopted state and the leader's journal rows.
    let adopted = persistence::all_rows(state)?.into_iter();
    rows.extend(adopted.map(|(key, value)| row(Column::Application, key, Some(value))));
    let journal = checkpoint.journal.iter().map(decode);
    rows.extend(journal.map(|(key, value)| row(Column::Journal, key, Some(value))));
    Ok(Applied {
        rows,
        journal_truncate: Some(Record::key(checkpoint.journal_from, 0)),
        ..Applied::default()
    })
}
