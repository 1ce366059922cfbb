//! Finds the data losses that a comparison of record counts would miss.
//!
//! The host counts each model through a route of the database's HTTP API. A binary without that route *lacks*
//! the model. `ModelState` adds facts about the model's files, for the cases that counts cannot decide:
//!
//! | Example | Method |
//! |---|---|
//! | The live database has 5 objects, and a rollback's target lacks `objects` | `hidden_by` |
//! | The target lacks `objects`, and `objects.ncb` has content | `ignored_by` |
//! | The writer cannot count `objects`, and the target empties `objects.ncb` | `emptied_by` |
//! | The live database has 5 objects, and its files have only 1 so far | `awaits_save` |
//! | 30 keys that were to live for another hour have all vanished | `dropped_expiring` |
//!
//! In these methods, `self` is the earlier reading.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Amount, Loss, Reading};

/// A record with a time to live (TTL) does not count as lost if it was due to expire within this time after
/// the count that missed it.
const EXPIRY_MARGIN_MS: u64 = 60_000;
/// The name under which messages list the expiring records, in place of an item's name.
pub(crate) const EXPIRING_ITEM: &str = "all that have a TTL";

/// What a reading knows about one model, apart from its ordinary counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModelState {
    /// The model's paths in the data directory that have content.
    pub filled: BTreeSet<String>,
    /// The model's paths that had content after a trial had cleanly stopped the binary. `None` if the
    /// reading is not from such a trial.
    pub filled_at_stop: Option<BTreeSet<String>>,
    /// Records reach the files only with the periodic save and at a clean stop.
    pub saves_late: bool,
    pub expiring: Option<Expiring>,
    /// The files that the binary is known to skip at its next start, although it has saved them itself.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unloadable: BTreeSet<String>,
}

/// The records that have a time to live (TTL). The ordinary counts omit them, because they can expire
/// between two readings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiring {
    pub count: u64,
    /// When the longest-lived of these records expires.
    pub last_expiry_unix_ms: u64,
    /// When they were counted.
    pub counted_unix_ms: u64,
}

impl Reading {
    /// Returns the loss of the `unloadable` files whose records this running database has.
    pub fn unloadable(&self) -> Vec<Loss> {
        let loss = |(model, state): (&String, &ModelState)| {
            let unread = self.unread_files.get(model).cloned().unwrap_or_default();
            Loss::of_files(model, Vec::from_iter(&state.unloadable - &unread))
        };
        self.states.iter().filter_map(loss).collect()
    }

    /// Whether the binary is known to have no route for the model. `states` has an entry for each model
    /// that the host tried to count, and `models` only for those that have a route.
    pub fn lacks(&self, model: &str) -> bool {
        self.states.contains_key(model) && !self.models.contains_key(model)
    }

    /// Whether the host is known not to have tried to count the model, because the model was missing from
    /// the host's configuration at the time. Returns `false` for a reading without any `states`, which does
    /// not record what the host tried.
    pub(crate) fn has_skipped(&self, model: &str) -> bool {
        let was_looked_for = self.states.contains_key(model) || self.models.contains_key(model);
        !self.states.is_empty() && !was_looked_for
    }

    /// Returns the records that would become unreachable, because the binary of `later` lacks their
    /// model. This loss is certain, even if the records have not reached the files that a trial
    /// would read.
    pub fn hidden_by(&self, later: &Self) -> Vec<Loss> {
        let mut losses = self.losses(later);
        losses.retain(|loss| later.lacks(&loss.model));
        losses
    }

    /// Returns a loss for each model that the binary of `later` lacks, although the model's files have
    /// content. If this reading's binary ignored exactly the same files, nothing gets worse, so that model
    /// is omitted.
    pub fn ignored_by(&self, later: &Self) -> Vec<Loss> {
        let mut losses = Vec::new();
        for model in later.states.keys() {
            if let Some(files) = later.ignored_files(model)
                && self.ignored_files(model) != Some(files)
            {
                let files = files.iter().cloned().collect();
                losses.push(Loss::new(model, Amount::Files(files)));
            }
        }
        losses
    }

    /// Returns the files that had content after this binary's stop, and have none after the stop of the
    /// `next` binary of the same trial. It covers only the models that this binary could not count, because
    /// a comparison of counts cannot find a loss in those.
    pub fn emptied_by(&self, next: &Self) -> Vec<Loss> {
        let emptied_files = |model: &String| {
            let before = self.states.get(model)?.filled_at_stop.as_ref()?;
            let after = next.states.get(model)?.filled_at_stop.as_ref()?;
            Loss::of_files(model, Vec::from_iter(before - after))
        };
        let uncounted = self.states.keys().filter(|it| self.items(it).is_none());
        uncounted.filter_map(emptied_files).collect()
    }

    /// Returns the models that may have records but have no count: their route fails, or the binary
    /// lacks them although their files have content.
    pub fn uncounted(&self) -> Vec<String> {
        let is_ignored = |model: &&String| self.ignored_files(model).is_some();
        let ignored = self.states.keys().filter(is_ignored);
        let refused = self.refused().map(|(model, _)| model);
        refused.chain(ignored).cloned().collect()
    }

    /// Returns the model's files from which the binary read no record. If the binary lacks the model, those
    /// are all its files with content. Returns `None` if the binary has the model but did not count it,
    /// because the result is then unknown.
    pub fn skipped_files(&self, model: &str) -> Option<BTreeSet<String>> {
        if self.lacks(model) {
            return Some(self.ignored_files(model).cloned().unwrap_or_default());
        }
        let is_counted = self.items(model).is_some();
        is_counted.then(|| self.unread_files.get(model).cloned().unwrap_or_default())
    }

    /// Returns the model's files with content, if there are any and the binary lacks the model.
    fn ignored_files(&self, model: &str) -> Option<&BTreeSet<String>> {
        let files = &self.states.get(model)?.filled;
        (self.lacks(model) && !files.is_empty()).then_some(files)
    }

    /// Whether records that a trial did not find may merely be waiting for the next periodic save. `self`
    /// is a reading of the live database, and `trial` is a reading in which the same binary found fewer
    /// records of `model` in a copy of the files.
    pub fn awaits_save(&self, model: &str, trial: &Self) -> bool {
        let Some(state) = self.states.get(model) else {
            return false;
        };
        // If the files have content and the trial found no table or collection in them, they are
        // unreadable, and not merely out of date.
        let found_nothing = trial.items(model).is_some_and(|it| it.is_empty());
        let is_unreadable = found_nothing && !state.filled.is_empty();
        state.saves_late && !is_unreadable
    }

    pub fn total_with_expiring(&self, model: &str) -> Option<u64> {
        Some(self.total(model)? + self.expiring(model).map_or(0, |it| it.count))
    }

    pub(crate) fn expiring(&self, model: &str) -> Option<Expiring> {
        self.states.get(model)?.expiring
    }

    /// Returns this reading's number of records with a TTL, if `later` has lost all of them. That is
    /// the case if the binary of `later` lacks the model, or if it counts none although at least one
    /// should not have expired yet. A smaller drop may be expiry, and returns `None`.
    pub(crate) fn dropped_expiring(&self, model: &str, later: &Self) -> Option<u64> {
        let before = self.expiring(model).filter(|it| it.count > 0)?;
        let vanished_early = |after: Expiring| {
            after.count == 0
                && before.last_expiry_unix_ms > after.counted_unix_ms + EXPIRY_MARGIN_MS
        };
        let are_all_lost = later.lacks(model) || later.expiring(model).is_some_and(vanished_early);
        are_all_lost.then_some(before.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::reading::Count;
    use crate::data::reading::reading;

    fn text(losses: Vec<Loss>) -> Vec<String> {
        losses.iter().map(Loss::to_string).collect()
    }

    /// Returns a reading whose host has looked for `objects`.
    fn seeking(counts: &str, is_filled: bool) -> Reading {
        let filled = BTreeSet::from_iter(is_filled.then(|| "objects.ncb".to_owned()));
        let state = ModelState {
            filled_at_stop: Some(filled.clone()),
            filled,
            saves_late: true,
            ..ModelState::default()
        };
        Reading {
            states: [("objects".to_owned(), state)].into(),
            ..reading(counts)
        }
    }

    #[test]
    fn missing_route_hides_only_a_model_with_records() {
        let target = seeking("keys=1", false);
        let hidden = |live| text(reading(live).hidden_by(&target));
        assert_eq!(hidden("objects/a=5 keys=2"), ["objects: 5 of 5 (a)"]);
        assert!(hidden("objects/a=0 keys=2").is_empty());
    }

    #[test]
    fn model_that_the_host_did_not_look_for_is_unknown() {
        let stored = r#"{"models":{"keys":{"Exact":{"keys":1}}}}"#;
        let stored: Reading = serde_json::from_str(stored).unwrap();
        assert!(reading("objects/a=5").hidden_by(&stored).is_empty());
        let now = seeking("keys=1", true);
        assert_eq!(
            text(stored.ignored_by(&now)),
            ["objects: all in objects.ncb"]
        );
        assert!(now.ignored_by(&now).is_empty());
        // An operator has removed this model from the configuration.
        assert!(reading("queues=3").losses(&now).is_empty());
    }

    #[test]
    fn files_are_compared_only_if_their_model_cannot_be_counted() {
        let emptied = |counts, next| text(seeking(counts, true).emptied_by(&next));
        assert_eq!(
            emptied("", seeking("", false)),
            ["objects: all in objects.ncb"]
        );
        assert!(emptied("", seeking("", true)).is_empty());
        assert!(emptied("", Reading::default()).is_empty());
        assert!(emptied("objects/a=0", seeking("", false)).is_empty());
    }

    #[test]
    fn pending_save_does_not_explain_a_file_that_yields_nothing() {
        let mut nothing = Reading::default();
        let no_items = Count::Exact(Default::default());
        nothing.models.insert("objects".to_owned(), no_items);
        let awaits =
            |is_filled, trial| seeking("objects/a=5", is_filled).awaits_save("objects", trial);
        let fewer = reading("objects/a=1");
        assert!(awaits(false, &nothing) && awaits(true, &fewer));
        assert!(!awaits(true, &nothing));
        assert!(!reading("objects/a=5").awaits_save("objects", &fewer));
    }

    #[test]
    fn expiring_records_are_lost_only_if_all_vanish_early() {
        let cache = |count, counted_unix_ms| {
            let mut cache = reading("keys=2");
            cache.states.entry("keys".to_owned()).or_default().expiring = Some(Expiring {
                count,
                last_expiry_unix_ms: 600_000,
                counted_unix_ms,
            });
            cache
        };
        let lost = |later| text(cache(30, 0).losses(&later));
        assert_eq!(
            lost(cache(0, 1000)),
            ["keys: 30 of 32 (all that have a TTL)"]
        );
        assert!(lost(cache(1, 1000)).is_empty());
        assert!(lost(cache(0, 599_000)).is_empty());
        assert!(lost(reading("keys=2")).is_empty());
    }
}
