//! State as rows and back. A row is one row of a table, or the head; its value names its fields, so that members of
//! two versions read each other's. The digest is over all rows.

use serde::Deserialize;

use super::state::State;
use super::table::{Change, Stored, decode, encode};
use crate::base::digest::Digest;
use crate::base::version;

const HEAD: &str = "head";

/// The rows that the entries applied since the last call changed.
pub fn changed(state: &mut State) -> Result<Vec<Change>, String> {
    let mut rows = vec![(HEAD.as_bytes().to_vec(), Some(encode(&state.head)?))];
    for table in state.tables_mut() {
        rows.extend(table.take_changes()?);
    }
    Ok(rows)
}

/// Every row of the state, in key order.
pub fn all(state: &State) -> Result<Vec<Stored>, String> {
    let mut rows = vec![(HEAD.as_bytes().to_vec(), encode(&state.head)?)];
    for table in state.tables() {
        rows.extend(table.all()?);
    }
    rows.sort();
    Ok(rows)
}

/// The state that these rows hold. A store of a cluster version that this daemon does not support is an error, and so
/// is a kind of row that it does not know, and a row under another's key, which nobody would ever write over.
pub fn restore(rows: impl Iterator<Item = Stored>) -> Result<State, String> {
    let mut rows: Vec<Stored> = rows.collect();
    rows.sort();
    // Before any row is read as this version understands it.
    if let Some((_, head)) = rows.iter().find(|(key, _)| key == HEAD.as_bytes()) {
        version::Supported::OURS.check(cluster_version(HEAD, head)?)?;
    }
    let mut state = State::default();
    for (key, value) in rows {
        let text = String::from_utf8_lossy(&key);
        let kind = text.split('/').next().unwrap_or_default();
        let own = if kind == HEAD {
            state.head = decode(&text, &value)?;
            HEAD.as_bytes().to_vec()
        } else {
            let mut tables = state.tables_mut().into_iter();
            let table = tables.find(|table| table.kind() == kind);
            let table = table.ok_or_else(|| format!("row {text} has an unknown kind"))?;
            table.read(&text, &value)?
        };
        if own != key {
            return Err(format!("the content of row {text} does not match its key"));
        }
    }
    Ok(state)
}

/// Reads only the cluster version from a row, whose other fields may be unknown to this build.
pub fn cluster_version(key: &str, row: &[u8]) -> Result<version::Cluster, String> {
    #[derive(Deserialize)]
    struct VersionOnly {
        #[serde(default)]
        version: version::Cluster,
    }
    decode::<VersionOnly>(key, row).map(|row| row.version)
}

/// Equal on members at the same applied index.
pub fn digest(state: &State) -> Result<Digest, String> {
    Ok(digest_of(all(state)?))
}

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

/// The digest without what also a refused command moves: clock, applied index, request keys, term.
#[cfg(any(test, feature = "testing"))]
pub fn digest_of_effects(state: &State) -> Result<Digest, String> {
    let mut state = state.clone();
    state.head.clock = Default::default();
    state.head.applied = 0;
    state.head.term = Default::default();
    state.requests = Default::default();
    digest(&state)
}
