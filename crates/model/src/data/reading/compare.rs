//! Compares two readings, to find the data that the later one lacks.
//!
//! The count of an *approximate* model can fall without a loss, because its records expire or reach the
//! disk late.
//!
//! For some models, the host also compares the counts with the data files. A file is *unread* if the binary
//! loaded no record from it. `Reading::unread_files` has an entry, possibly empty, for each such model.
//!
//! Every method that returns losses is called on the earlier reading: `before.losses(after)`.

use std::collections::BTreeSet;

use super::state::EXPIRING_ITEM;
use super::{Amount, Count, Loss, Reading, merge, models_of};
use crate::data::fingerprint::{Content, Fingerprint};

impl Reading {
    /// Returns one `Loss` for each model of which `later` lacks records.
    pub fn losses(&self, later: &Self) -> Vec<Loss> {
        let models = self.models.keys();
        models.filter_map(|model| self.loss(model, later)).collect()
    }

    /// Returns the records of one model that `later` lacks, or `None` if none are known to be
    /// missing.
    ///
    /// Each item is compared separately, so growth in one table does not hide a loss in another. If the
    /// later binary refused the requests for a model, all of that model's records count as lost.
    pub fn loss(&self, model: &str, later: &Self) -> Option<Loss> {
        // The host did not try to count this model in `later`, so its absence proves nothing.
        if later.has_skipped(model) {
            return None;
        }
        let before = self.items(model)?;
        let mut total = self.total(model)?;
        if let Some(Count::Refused(why)) = later.models.get(model) {
            let why = why.clone();
            return Some(Loss::new(model, Amount::NotServed { total, why }));
        }
        let is_approximate = self.is_approximate(model);
        let mut missing = 0;
        let mut items = Vec::new();
        for (name, &count) in before {
            let remaining = later.count(model, name).unwrap_or(0);
            let tolerated = if is_approximate { count / 2 } else { 0 };
            if count.saturating_sub(remaining) > tolerated {
                missing += count - remaining;
                items.push(name.clone());
            }
        }
        // Records with a time to live (TTL) are counted apart from the items.
        if let Some(dropped) = self.dropped_expiring(model, later) {
            missing += dropped;
            total += dropped;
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

    /// Returns the losses in `later` that point to damage, and not to deletions by clients. A lower count
    /// alone proves nothing, because clients delete records. Only two cases count:
    ///
    /// - A file has become unread.
    /// - A model has lost all of its records, and the host has not compared its files with its counts. Only
    ///   that comparison could show that clients emptied the model. Approximate models are exempt.
    pub fn damaged_by(&self, later: &Self) -> Vec<Loss> {
        let has_vanished = |Loss { model, .. }: &Loss| {
            // If the files were compared with the counts, `unread_by` judges the model instead.
            let are_files_compared = later.unread_files.contains_key(model);
            !later.has_records(model) && !are_files_compared && !self.is_approximate(model)
        };
        let vanished = self.losses(later).into_iter().filter(has_vanished);
        merge(vanished.collect(), self.unread_by(later))
    }

    /// Returns a loss for each model with files that are unread in `later`, but were not unread in this
    /// reading.
    pub fn unread_by(&self, later: &Self) -> Vec<Loss> {
        let loss = |model: &String| Loss::of_files(model, self.files_unread_by(model, later));
        later.unread_files.keys().filter_map(loss).collect()
    }

    /// Returns the model's files that are unread in `later`, but were not in this reading.
    pub fn files_unread_by(&self, model: &str, later: &Self) -> Vec<String> {
        let unread = |it: &Self| it.unread_files.get(model).cloned().unwrap_or_default();
        Vec::from_iter(&unread(later) - &unread(self))
    }

    /// Whether the model's files were compared with its counts, and none is unread that was not
    /// already unread in `earlier`.
    pub fn reads_all_files(&self, model: &str, earlier: &Self) -> bool {
        self.unread_files.contains_key(model) && earlier.files_unread_by(model, self).is_empty()
    }

    /// Returns a loss for each model in which `later` has records with other IDs or values. Only the
    /// models that have fingerprints (hashes of their records) in both readings are compared.
    pub fn changed_values(&self, later: &Self) -> Vec<Loss> {
        let loss = |(model, before): (&String, &Content)| {
            let items = changed_items(before, later.contents.get(model)?);
            (!items.is_empty()).then(|| Loss::new(model, Amount::Values(items)))
        };
        self.contents.iter().filter_map(loss).collect()
    }

    /// Whether both readings are proven to have the same records of a model. That takes equal counts,
    /// and matching fingerprints of every item.
    pub fn has_same_records(&self, model: &str, other: &Self) -> bool {
        self.has_all_fingerprints(model)
            && other.has_all_fingerprints(model)
            && self.items(model) == other.items(model)
            && !models_of(&self.changed_values(other)).contains(model)
    }

    fn has_all_fingerprints(&self, model: &str) -> bool {
        let (Some(items), Some(content)) = (self.items(model), self.contents.get(model)) else {
            return false;
        };
        items.keys().all(|item| content.contains_key(item)) && content.values().all(Option::is_some)
    }

    /// Returns the `(model, item)` pairs whose counts differ in either direction. A model's records
    /// with a TTL count as one further item.
    pub fn differences(&self, other: &Self) -> BTreeSet<(String, String)> {
        let mut differing = BTreeSet::new();
        for model in self.models.keys() {
            if let Some(first) = self.items(model)
                && let Some(second) = other.items(model)
            {
                let names = first.keys().chain(second.keys());
                let names = names.filter(|name| first.get(*name) != second.get(*name));
                differing.extend(names.map(|name| (model.clone(), name.clone())));
            }
            if let Some(first) = self.expiring(model)
                && let Some(second) = other.expiring(model)
                && first.count != second.count
            {
                differing.insert((model.clone(), EXPIRING_ITEM.to_owned()));
            }
        }
        differing
    }
}

/// Returns the items whose records differ between two sets of fingerprints of one model.
fn changed_items(before: &Content, after: &Content) -> Vec<String> {
    let mut changed = Vec::new();
    for (item, old) in before {
        let has_changed = match (old, after.get(item)) {
            (Some(old), Some(Some(new))) => !old.matches(new),
            // The item is gone, which matters unless it was empty.
            (Some(old), None) => *old != Fingerprint::default(),
            // One side has no fingerprint, so nothing is known.
            (None, _) | (_, Some(None)) => false,
        };
        if has_changed {
            changed.push(item.clone());
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::data::error::DataError;
    use crate::data::reading::reading;

    fn text(losses: Vec<Loss>) -> Vec<String> {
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
