//! Defines a `Reading`: the record counts that one database binary reported for one set of files.
//! The data checks take readings before and after a restart, and compare them to find lost data.
//!
//! Counts are grouped by *model*, a kind of data such as `sql` or `documents`, and then by *item*,
//! such as a table or a collection. A reading comes from the live database or from a *trial*, which
//! runs a binary on a scratch copy of the files. It contains no stored values, so it is safe to
//! log.
//!
//! | Module | Contents |
//! |---|---|
//! | `compare` | The comparisons of two readings |
//! | `loss` | `Loss`, their result |
//! | `state` | What is known about a model apart from its counts |

mod compare;
mod loss;
mod state;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::loss::{Amount, Loss, merge, models_of};
pub use self::state::{Expiring, ModelState};
use super::error::DataError;
use super::fingerprint::{Content, Fingerprint};

/// Record counts by the name of a table, collection or similar.
pub type Items = BTreeMap<String, u64>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    /// The counts by model. The host counts a model through the database's HTTP API. If the binary has no
    /// API route for a model, because that version does not support it, the model has no entry.
    pub models: BTreeMap<String, Count>,
    /// What the host observed about the files of each *stored* model (one that has files) that it tried to
    /// count. A model that is here but not in `models` is therefore one that the binary does not support.
    /// If the map is empty, it is unknown which models the host tried to count.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub states: BTreeMap<String, ModelState>,
    /// The models that the database keeps locked, such as a sealed vault of secrets. They count as
    /// empty until an operator unseals them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sealed: BTreeSet<String>,
    /// By model, the data files from which the binary loaded no record. A model has an entry only if the
    /// host has checked its files for this.
    pub unread_files: BTreeMap<String, BTreeSet<String>>,
    /// By model and item, a *fingerprint*: a hash of the item's records. Comparing fingerprints finds
    /// changed values, which counts miss. A model has them if the caller asked for them. Small SQL tables
    /// with equal row counts may also have them, because counts would not show that two such tables had
    /// swapped names.
    pub contents: BTreeMap<String, Content>,
    /// The encodings of each model's files, such as plain or compressed. Empty if unknown.
    pub encodings: BTreeMap<String, BTreeSet<u8>>,
    /// The stored models that the database fails to save to disk, so that a restart would lose their
    /// changes.
    pub unsaved: BTreeSet<String>,
    /// The `(model, item)` pairs whose count changed when the host counted the same database again.
    pub changing: BTreeSet<(String, String)>,
    /// The `(model, item)` pairs that have a `Count::Approximate`, but in which at most half of the records
    /// are close to expiry. If such an item loses more than half of its records, expiry is not the cause.
    pub lasting: BTreeSet<(String, String)>,
    /// By model and item, the timestamp of the oldest record, if that is known. A later timestamp in a
    /// later reading shows that the item's records are expiring.
    pub oldest: BTreeMap<String, BTreeMap<String, u64>>,
    /// A client's request was still running when the host shut clients out for the restart. It may
    /// change records after this count.
    pub has_running_request: bool,
    /// How the binary ran, if this reading comes from a trial.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<TrialRun>>,
}

/// What a trial observed of one binary, apart from its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialRun {
    /// The version that the binary itself reported, if that is known.
    pub version: Option<String>,
    /// How long this binary took to become healthy. If another binary ran before it in the trial, the
    /// time includes that binary's stop.
    pub restart_ms: u64,
    /// The binary refused the login that the host uses on the live node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_login: bool,
}

/// The record counts of one model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Count {
    /// Records that stay until a client deletes them.
    Exact(Items),
    /// Records that expire or reach the disk late. Only a drop by more than half is a loss.
    Approximate(Items),
    /// The database responded to the request with an error.
    Refused(DataError),
}

impl Reading {
    /// Merges in a reading of other models of the same database.
    pub fn absorb(&mut self, other: Self) {
        let Self {
            models,
            states,
            sealed,
            unread_files,
            contents,
            encodings,
            unsaved,
            changing,
            lasting,
            oldest,
            has_running_request,
            run,
        } = other;
        self.models.extend(models);
        self.states.extend(states);
        self.sealed.extend(sealed);
        self.unread_files.extend(unread_files);
        self.contents.extend(contents);
        self.encodings.extend(encodings);
        self.unsaved.extend(unsaved);
        self.changing.extend(changing);
        self.lasting.extend(lasting);
        self.oldest.extend(oldest);
        self.has_running_request |= has_running_request;
        self.run = self.run.take().or(run);
    }

    /// Returns a model's counts, or `None` if the model is absent or could not be counted.
    pub fn items(&self, model: &str) -> Option<&Items> {
        match self.models.get(model)? {
            Count::Exact(items) | Count::Approximate(items) => Some(items),
            Count::Refused(_) => None,
        }
    }

    pub fn count(&self, model: &str, item: &str) -> Option<u64> {
        self.items(model)?.get(item).copied()
    }

    pub fn fingerprint(&self, model: &str, item: &str) -> Option<Fingerprint> {
        *self.contents.get(model)?.get(item)?
    }

    pub fn is_changing(&self, model: &str, item: &str) -> bool {
        self.changing.contains(&(model.to_owned(), item.to_owned()))
    }

    /// Whether expiry could explain that more than half of this item's records are gone.
    pub fn may_expire(&self, model: &str, item: &str) -> bool {
        self.is_approximate(model) && !self.lasting.contains(&(model.to_owned(), item.to_owned()))
    }

    /// Keeps the items that `keep` selects by model, name and count, and the models that have any.
    pub fn retain(&mut self, keep: impl Fn(&str, &str, u64) -> bool) {
        self.models.retain(|model, count| match count {
            Count::Exact(items) | Count::Approximate(items) => {
                items.retain(|item, count| keep(model, item, *count));
                !items.is_empty()
            }
            Count::Refused(_) => false,
        });
    }

    pub fn total(&self, model: &str) -> Option<u64> {
        Some(self.items(model)?.values().sum())
    }

    pub fn has_records(&self, model: &str) -> bool {
        self.total(model).is_some_and(|total| total > 0)
    }

    pub fn is_approximate(&self, model: &str) -> bool {
        matches!(self.models.get(model), Some(Count::Approximate(_)))
    }

    /// Returns the models that could not be counted, each with the reason.
    pub fn refused(&self) -> impl Iterator<Item = (&String, &DataError)> {
        self.models.iter().filter_map(|(model, count)| match count {
            Count::Refused(why) => Some((model, why)),
            Count::Exact(_) | Count::Approximate(_) => None,
        })
    }

    /// Returns a copy with the counts and states of only the models that `keep` selects.
    pub fn only(&self, keep: impl Fn(&str) -> bool) -> Self {
        let mut part = self.clone();
        part.models.retain(|model, _| keep(model));
        part.states.retain(|model, _| keep(model));
        part
    }

    /// For each model that has fingerprints, returns the items that have records but no fingerprint. The
    /// binary refused to list the records of those items, so their values cannot be compared.
    pub fn unlisted(&self) -> BTreeMap<String, Vec<String>> {
        let mut unlisted = BTreeMap::<String, Vec<String>>::new();
        for (model, content) in &self.contents {
            for (item, &count) in self.items(model).into_iter().flatten() {
                if count > 0 && !content.contains_key(item) {
                    unlisted
                        .entry(model.clone())
                        .or_default()
                        .push(item.clone());
                }
            }
        }
        unlisted
    }
}

/// Builds a reading for a test from `model/item=count …`. Without `/item`, the item is named after the
/// model. Counts of `timeseries` are approximate.
#[cfg(any(test, feature = "testing"))]
pub fn reading(text: &str) -> Reading {
    let mut models: BTreeMap<String, Items> = BTreeMap::new();
    for word in text.split_whitespace() {
        let (name, count) = word.split_once('=').unwrap();
        let (model, item) = name.split_once('/').unwrap_or((name, name));
        let items = models.entry(model.to_owned()).or_default();
        items.insert(item.to_owned(), count.parse().unwrap());
    }
    let count = |(model, items): (String, Items)| match model.as_str() {
        "timeseries" => (model, Count::Approximate(items)),
        _ => (model, Count::Exact(items)),
    };
    Reading {
        models: models.into_iter().map(count).collect(),
        ..Reading::default()
    }
}
