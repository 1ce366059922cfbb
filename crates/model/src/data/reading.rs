//! What one binary read from one set of files, and what a second reading lacks.
//!
//! Counts are grouped by model, a kind of data such as `sql` or `documents`. A reading contains no
//! stored values, so it is safe to log.
//!
//! Every method that returns losses is called on the reference: `before.losses(after)`.

mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use self::state::EXPIRING_ITEM;
pub use self::state::{Expiring, ModelState};
use super::copy::CopyId;
use super::error::DataError;
use super::fingerprint::{Content, Fingerprint};
use crate::base::text::format_names;

/// Record counts by the name of a table, collection or similar.
pub type Items = BTreeMap<String, u64>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    /// A model that the binary does not have is absent.
    pub models: BTreeMap<String, Count>,
    /// One entry for each stored model that the host looked for. Empty if that is unknown, so that an
    /// absent model says nothing about the binary.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub states: BTreeMap<String, ModelState>,
    /// The models that count as empty until an operator unseals them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub sealed: BTreeSet<String>,
    /// For each model whose files were compared with its counts, the files that yielded nothing.
    pub unread_files: BTreeMap<String, BTreeSet<String>>,
    /// Fingerprints of the records, for the models that were requested and can be listed, and for
    /// small tables that their counts do not tell apart.
    pub contents: BTreeMap<String, Content>,
    /// The encodings of each model's files, such as plain or compressed. Empty if unknown.
    pub encodings: BTreeMap<String, BTreeSet<u8>>,
    /// The stored models that the process fails to write to their files.
    pub unsaved: BTreeSet<String>,
    /// The items whose counts changed while they were sampled, each after its model.
    pub changing: BTreeSet<(String, String)>,
    /// The items of approximate models of which at most half expires within the next hours.
    pub lasting: BTreeSet<(String, String)>,
    /// By model and item, the timestamp of the record that expires first, if that is known.
    pub oldest: BTreeMap<String, BTreeMap<String, u64>>,
    /// A request was still running when clients were shut out, and may take effect after this count.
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
    /// The time from the request to stop the previous binary, if any, until this one was healthy.
    pub restart_ms: u64,
    /// The binary refused the login that the host uses on the live node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_login: bool,
}

/// The record counts of one model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Count {
    Exact(Items),
    /// Records that expire or reach the disk late. Only a drop by more than half is a loss.
    Approximate(Items),
    /// The database responded to the request with an error.
    Refused(DataError),
}

/// Data of one model that is, or would be, lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub model: String,
    pub amount: Amount,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amount {
    /// `items` are the tables or collections that shrank.
    Records {
        missing: u64,
        total: u64,
        items: Vec<String>,
        /// The running process holds these records, and its files do not.
        #[serde(default)]
        is_unsaved: bool,
    },
    /// The binary fails the requests for this model.
    NotServed { total: u64, why: DataError },
    /// The binary reads nothing from these files.
    Files(Vec<String>),
    /// The binary reads other IDs or values from these tables or collections.
    Values(Vec<String>),
    /// Whatever changed after a copy was made. The figures are record counts, if known.
    Changes {
        now: Option<u64>,
        copy: Option<u64>,
        /// The files that make the restore necessary, because the target reads nothing from them.
        #[serde(default)]
        unread: Vec<String>,
    },
    /// Whatever changed after the copy that an operator chose.
    ChangesSince(CopyId),
    /// The records that the process has failed to write to its files.
    Unsaved,
    /// The model may have records, and could not be counted.
    Uncounted,
    /// What the node's clients write to other nodes while it is drained.
    Moved,
}

impl Reading {
    /// Adds a reading of other models.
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

    /// Whether the model's files are known, and each has yielded its records, apart from those that
    /// yielded none in `earlier` either.
    pub fn reads_all_files(&self, model: &str, earlier: &Self) -> bool {
        self.unread_files.contains_key(model) && earlier.files_unread_by(model, self).is_empty()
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

    /// Returns the items whose counts differ, each after its model.
    pub fn differences(&self, other: &Self) -> BTreeSet<(String, String)> {
        let mut differing = BTreeSet::new();
        for model in self.models.keys() {
            if let Some((first, second)) = self.items(model).zip(other.items(model)) {
                let names = first.keys().chain(second.keys());
                let names = names.filter(|name| first.get(*name) != second.get(*name));
                differing.extend(names.map(|name| (model.clone(), name.clone())));
            }
            let expiring = self.expiring(model).zip(other.expiring(model));
            if expiring.is_some_and(|(first, second)| first.count != second.count) {
                differing.insert((model.clone(), EXPIRING_ITEM.to_owned()));
            }
        }
        differing
    }

    /// Returns the reading of the models that `keep` selects.
    pub fn only(&self, keep: impl Fn(&str) -> bool) -> Self {
        let mut part = self.clone();
        part.models.retain(|model, _| keep(model));
        part.states.retain(|model, _| keep(model));
        part
    }

    /// Returns what `later` lacks. Growth in one table does not hide a loss in another.
    pub fn losses(&self, later: &Self) -> Vec<Loss> {
        let models = self.models.keys();
        models.filter_map(|model| self.loss(model, later)).collect()
    }

    pub fn loss(&self, model: &str, later: &Self) -> Option<Loss> {
        if later.has_skipped(model) {
            return None;
        }
        let (before, mut total) = (self.items(model)?, self.total(model)?);
        if let Some(Count::Refused(why)) = later.models.get(model) {
            let why = why.clone();
            return Some(Loss::new(model, Amount::NotServed { total, why }));
        }
        let is_approximate = self.is_approximate(model);
        let (mut missing, mut items) = (0, Vec::new());
        for (name, &count) in before {
            let remaining = later.count(model, name).unwrap_or(0);
            let tolerated = if is_approximate { count / 2 } else { 0 };
            if count.saturating_sub(remaining) > tolerated {
                missing += count - remaining;
                items.push(name.clone());
            }
        }
        if let Some(dropped) = self.dropped_expiring(model, later) {
            (missing, total) = (missing + dropped, total + dropped);
            items.push(EXPIRING_ITEM.to_owned());
        }
        let amount = Amount::Records {
            missing,
            total,
            items,
            is_unsaved: false,
        };
        (missing > 0).then(|| Loss::new(model, amount))
    }

    /// Returns the models in which `later` has other IDs or values, as far as both have fingerprints.
    pub fn changed_values(&self, later: &Self) -> Vec<Loss> {
        let loss = |(model, before): (&String, &Content)| {
            let after = later.contents.get(model)?;
            let differs = |item: &&String| match (before[*item], after.get(*item)) {
                (Some(before), Some(Some(after))) => !before.matches(after),
                // The item is gone, which matters unless it was empty.
                (Some(before), None) => before != Fingerprint::default(),
                // One side has no fingerprint.
                (None, _) | (_, Some(None)) => false,
            };
            let items: Vec<String> = before.keys().filter(differs).cloned().collect();
            (!items.is_empty()).then(|| Loss::new(model, Amount::Values(items)))
        };
        self.contents.iter().filter_map(loss).collect()
    }

    /// Returns, by model, the items that have records which the binary refused to list.
    pub fn unlisted(&self) -> BTreeMap<String, Vec<String>> {
        let unlisted = |(model, content): (&String, &Content)| {
            let items = self.items(model)?.iter();
            let items = items.filter(|(item, count)| **count > 0 && !content.contains_key(*item));
            let items: Vec<String> = items.map(|(item, _)| item.clone()).collect();
            (!items.is_empty()).then(|| (model.clone(), items))
        };
        self.contents.iter().filter_map(unlisted).collect()
    }

    /// Whether the fingerprints cover all of a model in both readings, and match.
    pub fn has_same_records(&self, model: &str, other: &Self) -> bool {
        let is_covered = |reading: &Self| {
            let parts = reading.items(model).zip(reading.contents.get(model));
            parts.is_some_and(|(items, content)| {
                items.keys().all(|item| content.contains_key(item))
                    && content.values().all(Option::is_some)
            })
        };
        is_covered(self)
            && is_covered(other)
            && self.items(model) == other.items(model)
            && !models_of(&self.changed_values(other)).contains(model)
    }

    /// Returns the files from which `later` got nothing, unless this reading did not either.
    pub fn unread_by(&self, later: &Self) -> Vec<Loss> {
        let loss = |model: &String| Loss::of_files(model, self.files_unread_by(model, later));
        later.unread_files.keys().filter_map(loss).collect()
    }

    /// Like `unread_by`, for one model.
    pub fn files_unread_by(&self, model: &str, later: &Self) -> Vec<String> {
        let unread = |it: &Self| it.unread_files.get(model).cloned().unwrap_or_default();
        Vec::from_iter(&unread(later) - &unread(self))
    }

    /// Returns the losses in `later` that clients cannot have caused: files that yield no
    /// records, and models that are empty without a file that says so. A lower count alone proves
    /// nothing, because clients delete records.
    pub fn damaged_by(&self, later: &Self) -> Vec<Loss> {
        let is_gone = |loss: &Loss| {
            !later.has_records(&loss.model)
                && !later.unread_files.contains_key(&loss.model)
                && !self.is_approximate(&loss.model)
        };
        let gone = self.losses(later).into_iter().filter(is_gone);
        merge(gone.collect(), self.unread_by(later))
    }
}

impl Loss {
    pub fn new(model: &str, amount: Amount) -> Self {
        let model = model.to_owned();
        Self { model, amount }
    }

    pub fn of_each(models: &BTreeSet<String>, amount: &Amount) -> Vec<Self> {
        let loss = |model: &String| Self::new(model, amount.clone());
        models.iter().map(loss).collect()
    }

    fn of_files(model: &str, files: Vec<String>) -> Option<Self> {
        (!files.is_empty()).then(|| Self::new(model, Amount::Files(files)))
    }

    /// Whether the loss consists of lower counts, and `explains` holds for each item.
    pub fn all_items(&self, explains: impl Fn(&str, &str) -> bool) -> bool {
        matches!(&self.amount, Amount::Records { items, .. }
            if items.iter().all(|item| explains(&self.model, item)))
    }

    /// Whether only the running process holds, or held, these records.
    pub const fn is_unsaved(&self) -> bool {
        match self.amount {
            Amount::Records { is_unsaved, .. } => is_unsaved,
            Amount::Unsaved => true,
            _ => false,
        }
    }

    /// Returns the number of lost records, if it is known.
    pub const fn records(&self) -> Option<u64> {
        match self.amount {
            Amount::Records { missing, .. } => Some(missing),
            _ => None,
        }
    }
}

/// Joins two lists of losses, with one entry per model.
pub fn merge(mut first: Vec<Loss>, second: Vec<Loss>) -> Vec<Loss> {
    for loss in second {
        if !first.iter().any(|existing| existing.model == loss.model) {
            first.push(loss);
        }
    }
    first
}

pub fn models_of(losses: &[Loss]) -> BTreeSet<String> {
    losses.iter().map(|loss| loss.model.clone()).collect()
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let model = &self.model;
        match &self.amount {
            Amount::Records {
                missing,
                total,
                items,
                is_unsaved,
            } => {
                match missing {
                    0 => write!(f, "{model}: empty tables")?,
                    _ => write!(f, "{model}: {missing} of {total}")?,
                }
                if items.iter().any(|item| item != model) {
                    write!(f, " ({})", format_names(items))?;
                }
                if *is_unsaved {
                    f.write_str(
                        ", which the running database holds but does not read back from its files",
                    )?;
                }
                Ok(())
            }
            Amount::NotServed { total, why } => write!(f, "{model}: {total} unreadable ({why})"),
            Amount::Values(items) if items.iter().all(|item| item == model) => {
                write!(f, "{model}: values differ")
            }
            Amount::Values(items) => write!(f, "{model}: values differ in {}", format_names(items)),
            Amount::Files(files) => write!(f, "{model}: all in {}", format_names(files)),
            Amount::Changes { now, copy, unread } => {
                match now.zip(*copy) {
                    Some((now, copy)) => write!(
                        f,
                        "changes to {model} since the roll, with {now} records now and {copy} in the copy"
                    )?,
                    None => write!(f, "any changes to {model} since the roll")?,
                }
                if !unread.is_empty() {
                    let files = format_names(unread);
                    write!(f, ", because the old binary cannot read {files}")?;
                }
                Ok(())
            }
            Amount::ChangesSince(copy) => write!(f, "any changes to {model} since copy {copy}"),
            Amount::Unsaved => write!(
                f,
                "{model}: the database has failed to save its latest records"
            ),
            Amount::Uncounted => write!(f, "{model}: records that cannot be counted"),
            Amount::Moved => write!(
                f,
                "{model}: a load balancer follows the agent check, so it would move this node's clients away from their data; \
                 to make them wait instead, see docs/guides/balancers.md"
            ),
        }
    }
}

/// Parses `model/item=count …`. Without `/item`, the item is named after the model. Counts of
/// `timeseries` are approximate.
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

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn text(losses: Vec<Loss>) -> Vec<String> {
        losses.iter().map(Loss::to_string).collect()
    }

    #[test]
    fn growth_in_one_table_does_not_hide_a_loss_in_another() {
        let losses = reading("sql/a=5 sql/b=5 keys=2").losses(&reading("sql/a=3 sql/b=50 keys=9"));
        assert_eq!(text(losses), ["sql: 2 of 10 (a)"]);
    }

    #[test]
    fn failing_route_is_a_loss_even_for_an_empty_model() {
        let mut after = Reading::default();
        let refused = Count::Refused(DataError::failed("status 503"));
        after.models.insert("keys".to_owned(), refused);
        let losses = reading("keys=0").losses(&after);
        assert_eq!(text(losses), ["keys: 0 unreadable (status 503)"]);
        assert!(after.losses(&reading("keys=0")).is_empty());
    }

    #[test]
    fn unlisted_table_is_named_and_is_a_loss_only_in_the_later_reading() {
        let mut refusing = reading("sql/orders=1 sql/empty=0 sql/ignored=3 keys=2");
        let mut listing = refusing.clone();
        let mut content = Content::from([("ignored".to_owned(), None)]);
        refusing.contents.insert("sql".to_owned(), content.clone());
        let rows = Fingerprint::of([&serde_json::json!([1])]);
        content.insert("orders".to_owned(), Some(rows));
        listing.contents.insert("sql".to_owned(), content);

        let expected = BTreeMap::from([("sql".to_owned(), vec!["orders".to_owned()])]);
        assert_eq!(refusing.unlisted(), expected);
        assert!(listing.unlisted().is_empty());
        assert!(refusing.changed_values(&listing).is_empty());
        assert_eq!(
            text(listing.changed_values(&refusing)),
            ["sql: values differ in orders"]
        );
    }

    #[test]
    fn expiry_is_not_a_loss() {
        let lost = |before, after| reading(before).losses(&reading(after)).len();
        assert_eq!(lost("timeseries=100", "timeseries=97"), 0);
        assert_eq!(lost("timeseries=1", "timeseries=0"), 1);
    }

    #[test]
    fn deletes_are_not_damage() {
        let earlier = reading("sql/jobs=4 keys=9 documents/a=3 graph=2");
        let mut now = reading("sql/jobs=0 keys=1 documents/a=3 graph=0");
        // The SQL files confirm the empty table, and the graph's file is gone.
        now.unread_files.insert("sql".to_owned(), BTreeSet::new());
        let unread = BTreeSet::from(["b.json".to_owned()]);
        now.unread_files.insert("documents".to_owned(), unread);
        assert_eq!(
            text(earlier.damaged_by(&now)),
            ["graph: 2 of 2", "documents: all in b.json"]
        );
        assert!(now.damaged_by(&now).is_empty());
    }
}
