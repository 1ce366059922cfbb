//! A table of the replicated state.
//!
//! A table tracks which rows changed, so that only those are written, and which rows are open, so
//! that old rows add no work. It encodes and decodes its own rows, so a new table needs only a
//! `Row` implementation and one line in `state!`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::msgpack;
use aegis_updates_model::base::shared::Map;
use aegis_updates_model::base::version::Cluster;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The key and new value of a changed row. `None` deletes the row.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// A row's key and value in the store.
pub type Stored = (Vec<u8>, Vec<u8>);

/// A failure to convert between the state and its stored rows.
///
/// Keep these messages unchanged: a rejected restore includes them in its reply, and all members
/// must produce the same reply.
#[derive(Debug, thiserror::Error)]
pub enum RowError {
    #[error("failed to encode a row: {0}")]
    Encode(#[from] rmp_serde::encode::Error),
    #[error("failed to decode row {key}: {source}")]
    Decode {
        key: String,
        source: rmp_serde::decode::Error,
    },
    #[error("row {key} has an unknown kind")]
    UnknownKind { key: String },
    #[error("the content of row {key} does not match its key")]
    WrongKey { key: String },
    #[error("unexpected part {name} in a {kind} row")]
    UnexpectedPart { name: String, kind: &'static str },
    #[error("plan {plan} has a row with the invalid node name `{name}`")]
    InvalidNodeName { plan: PlanId, name: String },
    #[error("the settings are missing")]
    MissingSettings,
    #[error(
        "the cluster is at version {0}, but this daemon has version {current}; start the newer daemon",
        current = Cluster::CURRENT
    )]
    NewerVersion(Cluster),
}

/// A type that can be stored in a `Table`, under the key `KIND/name`.
pub trait Row: Clone + Serialize + DeserializeOwned {
    type Key: Ord + Clone;
    /// The prefix of this table's keys in the store.
    const KIND: &'static str;

    fn key(&self) -> Self::Key;

    /// Returns the part of the row's stored key that follows the slash.
    fn name(key: &Self::Key) -> String;

    /// Returns whether the row is unfinished. `Table::open` visits only these rows.
    fn is_open(&self) -> bool {
        false
    }

    /// Returns whether the row is too large to rewrite on every change. Its parts are then stored
    /// under `KIND/name/part`.
    fn has_parts(&self) -> bool {
        false
    }

    /// Returns the writes that store the row, with keys relative to the row's key. `before` is the
    /// previously written row, if it had parts.
    fn changes(_before: Option<&Self>, current: Option<&Self>) -> Result<Vec<Change>, RowError> {
        Ok(vec![(Vec::new(), current.map(encode).transpose()?)])
    }

    /// Decodes one stored part into the row.
    fn read_part(&mut self, name: &str, _value: &[u8]) -> Result<(), RowError> {
        Err(RowError::UnexpectedPart {
            name: name.to_owned(),
            kind: Self::KIND,
        })
    }
}

/// The rows of one type, by key. Reads go through `Deref`; writes use the methods below, which
/// track changes.
#[derive(Debug, Clone)]
pub struct Table<R: Row> {
    rows: Map<R::Key, R>,
    /// The keys changed since the last write, with the previous value of each row that had parts.
    dirty: BTreeMap<R::Key, Option<R>>,
    /// The keys of all open rows. It can also hold rows that were changed since the last write and
    /// are not open.
    open: BTreeSet<R::Key>,
}

impl<R: Row> Table<R> {
    pub fn insert(&mut self, row: R) {
        let key = row.key();
        self.mark_dirty(&key);
        if row.is_open() {
            self.open.insert(key.clone());
        }
        self.rows.insert(key, row);
    }

    pub fn get_mut(&mut self, key: &R::Key) -> Option<&mut R> {
        // Do not mark a missing row as changed.
        self.rows.get(key)?;
        self.mark_dirty(key);
        // The caller may reopen the row.
        self.open.insert(key.clone());
        self.rows.get_mut(key)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut R> {
        // The caller may change or reopen any row.
        self.rows
            .clone()
            .keys()
            .for_each(|key| self.mark_dirty(key));
        self.open.extend(self.rows.keys().cloned());
        self.rows.values_mut()
    }

    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        self.rows.get(key)?;
        self.mark_dirty(key);
        self.open.remove(key);
        self.rows.remove(key)
    }

    /// Marks a row as changed. Call it before the change, so that it can save the previous value.
    fn mark_dirty(&mut self, key: &R::Key) {
        if !self.dirty.contains_key(key) {
            let previous = self.rows.get(key).filter(|row| row.has_parts());
            self.dirty.insert(key.clone(), previous.cloned());
        }
    }

    /// Removes the rows for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(&R) -> bool) {
        let removed = self.rows.iter().filter(|(_, row)| !keep(row));
        let removed: Vec<R::Key> = removed.map(|(key, _)| key.clone()).collect();
        for key in removed {
            self.remove(&key);
        }
    }

    pub fn clear(&mut self) {
        self.retain(|_| false);
    }

    /// Returns the open rows in key order, without visiting the others.
    pub fn open(&self) -> impl DoubleEndedIterator<Item = &R> {
        let rows = self.open.iter().filter_map(|key| self.rows.get(key));
        rows.filter(|row| row.is_open())
    }
}

impl<R: Row> Deref for Table<R> {
    type Target = Map<R::Key, R>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

impl<R: Row> Default for Table<R> {
    fn default() -> Self {
        Self {
            rows: Map::default(),
            dirty: BTreeMap::new(),
            open: BTreeSet::new(),
        }
    }
}

impl<'a, R: Row> IntoIterator for &'a Table<R> {
    type Item = (&'a R::Key, &'a R);
    type IntoIter = <&'a Map<R::Key, R> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        (&self.rows).into_iter()
    }
}

/// Compares only the rows, and ignores change tracking.
impl<R: Row + PartialEq> PartialEq for Table<R> {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl<R: Row> FromIterator<R> for Table<R> {
    fn from_iter<I: IntoIterator<Item = R>>(rows: I) -> Self {
        let mut table = Self::default();
        rows.into_iter().for_each(|row| table.insert(row));
        table
    }
}

/// A type-erased table, for code that reads or writes all tables.
pub trait Rows {
    fn kind(&self) -> &'static str;

    /// Returns the rows that changed since the last call.
    fn take_changes(&mut self) -> Result<Vec<Change>, RowError>;

    /// Returns every row in its stored form.
    fn all(&self) -> Result<Vec<Stored>, RowError>;

    /// Loads a stored row, and returns the key that its content implies. Rows must be loaded in key
    /// order.
    fn read(&mut self, key: &str, value: &[u8]) -> Result<Vec<u8>, RowError>;
}

impl<R: Row> Rows for Table<R> {
    fn kind(&self) -> &'static str {
        R::KIND
    }

    fn take_changes(&mut self) -> Result<Vec<Change>, RowError> {
        let mut changes = Vec::new();
        for (key, before) in std::mem::take(&mut self.dirty) {
            let row = self.rows.get(&key);
            if !row.is_some_and(R::is_open) {
                self.open.remove(&key);
            }
            changes.extend(with_row_prefix::<R>(
                &key,
                R::changes(before.as_ref(), row)?,
            ));
        }
        Ok(changes)
    }

    fn all(&self) -> Result<Vec<Stored>, RowError> {
        let mut all = Vec::new();
        for (key, row) in &self.rows {
            let writes = with_row_prefix::<R>(key, R::changes(None, Some(row))?);
            all.extend(writes.filter_map(|(key, value)| Some((key, value?))));
        }
        Ok(all)
    }

    fn read(&mut self, key: &str, value: &[u8]) -> Result<Vec<u8>, RowError> {
        // In key order, a row's parts directly follow the row. Check whether this is a part of the
        // last row.
        if let Some(last) = self.rows.keys().next_back().cloned()
            && let Some(name) = key.strip_prefix(&format!("{}/{}/", R::KIND, R::name(&last)))
            && let Some(row) = self.rows.get_mut(&last)
        {
            return row.read_part(name, value).map(|()| key.into());
        }
        let row: R = decode(key, value)?;
        let key = row.key();
        self.insert(row);
        self.dirty.remove(&key);
        Ok(stored_key::<R>(&key))
    }
}

/// Prefixes the relative keys of `changes` with the row's stored key.
fn with_row_prefix<R: Row>(key: &R::Key, changes: Vec<Change>) -> impl Iterator<Item = Change> {
    let key = stored_key::<R>(key);
    changes
        .into_iter()
        .map(move |(part, value)| ([key.as_slice(), &part].concat(), value))
}

fn stored_key<R: Row>(key: &R::Key) -> Vec<u8> {
    [R::KIND, "/", &R::name(key)].concat().into_bytes()
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, RowError> {
    let mut bytes = Vec::with_capacity(msgpack::INITIAL_CAPACITY);
    rmp_serde::encode::write_named(&mut bytes, value)?;
    Ok(bytes)
}

pub fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, RowError> {
    msgpack::decode(bytes).map_err(|source| RowError::Decode {
        key: key.to_owned(),
        source,
    })
}
