//! One table of the replicated state: rows by key, which of them changed, and which are not done yet. It writes and
//! reads its own rows, so that a new table is one line in `state`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::packed;
use crate::base::shared::Map;

/// A changed row as it lies in the store; `None` deletes it.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// A row's key and value in the store.
pub type Stored = (Vec<u8>, Vec<u8>);

pub trait Row: Clone + Serialize + DeserializeOwned {
    type Key: Ord + Clone;
    /// What its rows are called in the store, before the slash.
    const KIND: &'static str;

    fn key(&self) -> Self::Key;

    /// The row's name in the store, after the slash.
    fn name(key: &Self::Key) -> String;

    /// False for what is kept but never worked on again. Only the others are looked through at every entry.
    fn is_open(&self) -> bool {
        false
    }

    /// True for a row that is too large to be written whole at each change. Its parts lie below its own key.
    fn has_parts(&self) -> bool {
        false
    }

    /// What the store must change to hold `now`, by what follows the row's key. `before`: as it was written, if in parts.
    fn changes(_before: Option<&Self>, now: Option<&Self>) -> Result<Vec<Change>, String> {
        Ok(vec![(Vec::new(), now.map(encode).transpose()?)])
    }

    fn read_part(&mut self, name: &str, _value: &[u8]) -> Result<(), String> {
        Err(format!("unexpected part {name} in a {} row", Self::KIND))
    }
}

#[derive(Debug, Clone)]
pub struct Table<R: Row> {
    rows: Map<R::Key, R>,
    /// Changed since the rows were last written; of those with parts, what they were then.
    touched: BTreeMap<R::Key, Option<R>>,
    /// Every open row, and perhaps some that were open before the rows were last written.
    open: BTreeSet<R::Key>,
}

impl<R: Row> Table<R> {
    pub fn insert(&mut self, row: R) {
        let key = row.key();
        self.touch(&key);
        if row.is_open() {
            self.open.insert(key.clone());
        }
        self.rows.insert(key, row);
    }

    pub fn get_mut(&mut self, key: &R::Key) -> Option<&mut R> {
        self.rows.get(key)?;
        self.touch(key);
        // Whoever changes it may open it again.
        self.open.insert(key.clone());
        self.rows.get_mut(key)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut R> {
        self.rows.clone().keys().for_each(|key| self.touch(key));
        self.open.extend(self.rows.keys().cloned());
        self.rows.values_mut()
    }

    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        self.rows.get(key)?;
        self.touch(key);
        self.open.remove(key);
        self.rows.remove(key)
    }

    /// Before it is changed.
    fn touch(&mut self, key: &R::Key) {
        if !self.touched.contains_key(key) {
            let written = self.rows.get(key).filter(|row| row.has_parts());
            self.touched.insert(key.clone(), written.cloned());
        }
    }

    /// Keeps the rows of which this is true.
    pub fn retain(&mut self, keep: impl Fn(&R) -> bool) {
        let gone = self.rows.iter().filter(|(_, row)| !keep(row));
        let gone: Vec<R::Key> = gone.map(|(key, _)| key.clone()).collect();
        for key in gone {
            self.remove(&key);
        }
    }

    /// The open rows in key order, however many others there are.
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
            touched: BTreeMap::new(),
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

/// What was written when is no part of what a table says.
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

/// A table of whatever rows, for those who write and read them all.
pub trait Rows {
    fn kind(&self) -> &'static str;

    /// The rows that changed since the last call.
    fn take_changes(&mut self) -> Result<Vec<Change>, String>;

    fn all(&self) -> Result<Vec<Stored>, String>;

    /// Takes in a row and gives the key that it has by what it says. Rows come in the order of their keys.
    fn read(&mut self, key: &str, value: &[u8]) -> Result<Vec<u8>, String>;
}

impl<R: Row> Rows for Table<R> {
    fn kind(&self) -> &'static str {
        R::KIND
    }

    fn take_changes(&mut self) -> Result<Vec<Change>, String> {
        let mut changes = Vec::new();
        for (key, before) in std::mem::take(&mut self.touched) {
            let row = self.rows.get(&key);
            if !row.is_some_and(R::is_open) {
                self.open.remove(&key);
            }
            changes.extend(below::<R>(&key, R::changes(before.as_ref(), row)?));
        }
        Ok(changes)
    }

    fn all(&self) -> Result<Vec<Stored>, String> {
        let mut all = Vec::new();
        for (key, row) in &self.rows {
            let whole = below::<R>(key, R::changes(None, Some(row))?);
            all.extend(whole.filter_map(|(key, value)| Some((key, value?))));
        }
        Ok(all)
    }

    fn read(&mut self, key: &str, value: &[u8]) -> Result<Vec<u8>, String> {
        if let Some(last) = self.rows.keys().next_back().cloned()
            && let Some(name) = key.strip_prefix(&format!("{}/{}/", R::KIND, R::name(&last)))
            && let Some(row) = self.rows.get_mut(&last)
        {
            return row.read_part(name, value).map(|()| key.into());
        }
        let row: R = decode(key, value)?;
        // One that an earlier build wrote whole is written anew, in parts.
        let (key, is_written) = (row.key(), !row.has_parts());
        self.insert(row);
        if is_written {
            self.touched.remove(&key);
        }
        Ok(stored_key::<R>(&key))
    }
}

fn below<R: Row>(key: &R::Key, changes: Vec<Change>) -> impl Iterator<Item = Change> {
    let key = stored_key::<R>(key);
    changes
        .into_iter()
        .map(move |(part, value)| ([key.as_slice(), &part].concat(), value))
}

fn stored_key<R: Row>(key: &R::Key) -> Vec<u8> {
    [R::KIND, "/", &R::name(key)].concat().into_bytes()
}

pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::with_capacity(packed::USUAL_BYTES);
    rmp_serde::encode::write_named(&mut bytes, value)
        .map_err(|error| format!("failed to encode a row: {error}"))?;
    Ok(bytes)
}

pub fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, String> {
    packed::decode(bytes).map_err(|error| format!("failed to decode row {key}: {error}"))
}
