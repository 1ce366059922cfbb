//! Converts the cluster state to and from the key-value rows that are stored on disk and in Raft
//! snapshots.
//!
//! A row is one table row or the cluster metadata (`head`). Values are encoded with field names, so
//! that later builds can read them. The state digest covers all rows.

use aegis_updates_model::base::digest::Digest;

use super::state::State;
use super::table::{Change, RowError, Stored, decode, encode};
use crate::migration;

pub(crate) const HEAD_KEY: &str = "head";

/// Returns the rows that changed since the last call. The metadata row is always included.
pub fn take_changed_rows(state: &mut State) -> Result<Vec<Change>, RowError> {
    let mut rows = vec![(HEAD_KEY.as_bytes().to_vec(), Some(encode(&state.head)?))];
    for table in state.tables_mut() {
        rows.extend(table.take_changes()?);
    }
    Ok(rows)
}

/// Returns every row of the state, in key order.
pub fn all_rows(state: &State) -> Result<Vec<Stored>, RowError> {
    let mut rows = vec![(HEAD_KEY.as_bytes().to_vec(), encode(&state.head)?)];
    for table in state.tables() {
        rows.extend(table.all()?);
    }
    rows.sort();
    Ok(rows)
}

/// Rebuilds the state from its rows.
///
/// Fails if this daemon does not know a row's kind. Also fails if a row is stored under the wrong
/// key, because later writes would never replace that row.
pub fn restore(rows: impl Iterator<Item = Stored>) -> Result<State, RowError> {
    let mut rows: Vec<Stored> = rows.collect();
    rows.sort();
    migration::reject_newer(&rows)?;
    let mut state = State::default();
    for (key, value) in rows {
        let key_text = String::from_utf8_lossy(&key);
        let kind = key_text.split('/').next().unwrap_or_default();
        let expected_key = if kind == HEAD_KEY {
            state.head = decode(&key_text, &value)?;
            HEAD_KEY.as_bytes().to_vec()
        } else {
            let mut tables = state.tables_mut().into_iter();
            let table = tables.find(|table| table.kind() == kind);
            let table = table.ok_or_else(|| RowError::UnknownKind {
                key: key_text.to_string(),
            })?;
            table.read(&key_text, &value)?
        };
        if expected_key != key {
            return Err(RowError::WrongKey {
                key: key_text.into_owned(),
            });
        }
    }
    Ok(state)
}

/// Returns a digest of the whole state. It is equal on all members at the same applied index.
pub fn digest(state: &State) -> Result<Digest, RowError> {
    Ok(digest_of(all_rows(state)?))
}

/// Hashes the rows in the given order. Each key and value is prefixed with its length, so that
/// their boundaries are unambiguous.
pub fn digest_of(rows: Vec<Stored>) -> Digest {
    let mut bytes = Vec::new();
    for (key, value) in rows {
        for part in [key, value] {
            bytes.extend_from_slice(&(part.len() as u64).to_be_bytes());
            bytes.extend_from_slice(&part);
        }
    }
    Digest::of(&bytes)
}

/// Returns the state digest without the parts that a refused command also changes: the clocks,
/// applied index, term and idempotency keys.
#[cfg(any(test, feature = "testing"))]
pub fn digest_of_effects(state: &State) -> Result<Digest, RowError> {
    let mut state = state.clone();
    state.head.clock = Default::default();
    state.head.clock_history = Default::default();
    state.head.applied = 0;
    state.head.term = Default::default();
    state.requests = Default::default();
    digest(&state)
}
