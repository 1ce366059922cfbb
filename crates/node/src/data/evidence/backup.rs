//! Judges whether a copy of a serving node has the records that the node had saved when the backup began.

use std::collections::BTreeSet;

use aegis_updates_model::data::reading::Count;
use aegis_updates_model::data::{Loss, Reading, merge};
use aegis_updates_model::plans::data_policy::SQL;

/// Lowers the `expected` counts to those of a `later` count of the live database, because a copy need not
/// have the records that clients have deleted. A model that `later` failed to count stays as it is.
pub(crate) fn forget_deleted(expected: &mut Reading, later: &Reading) {
    for (model, count) in &mut expected.models {
        if let (Count::Exact(items), Some(remaining)) = (count, later.items(model)) {
            items.retain(|item, _| remaining.contains_key(item));
            for (item, count) in items {
                *count = remaining[item].min(*count);
            }
        }
    }
    for (model, state) in &mut expected.states {
        let remaining = later.states.get(model).and_then(|it| it.expiring);
        state
            .expiring
            .take_if(|_| remaining.is_some_and(|it| it.count == 0));
    }
}

/// The counts around one copy.
pub(crate) struct Counts<'a> {
    /// The live database before the first attempt to copy it, without the records deleted since.
    pub before: &'a Reading,
    /// The live database's latest count.
    pub after: &'a Reading,
    /// What the node's binary has read from the copy.
    pub copy: &'a Reading,
}

impl Counts<'_> {
    /// Returns what the copy lacks. The models in `in_memory` have no files, and are exported instead.
    /// Those that the database fails to save cannot be in any copy.
    pub(crate) fn shortfall(&self, in_memory: &BTreeSet<String>) -> Vec<Loss> {
        let is_saved =
            |model: &str| !in_memory.contains(model) && !self.before.unsaved.contains(model);
        let stored = self.before.only(is_saved);
        let mut current = stored.only(|model| !self.may_lag(model));
        if let Some(Count::Exact(tables)) = current.models.get_mut(SQL) {
            let renamed = self.renamed_tables();
            tables.retain(|table, _| !renamed.contains(table));
        }
        let losses = merge(
            self.before.unread_by(self.copy),
            stored.hidden_by(self.copy),
        );
        merge(losses, current.losses(self.copy))
    }

    /// Whether the copy may lack the model's newest records, because the database saves it periodically.
    fn may_lag(&self, model: &str) -> bool {
        let is_counted = self.copy.items(model).is_some();
        let saves_late =
            self.before.is_approximate(model) || self.before.awaits_save(model, self.copy);
        is_counted && saves_late
    }

    /// Returns the tables that the copy has under another name, as Aegis saves a renamed table under its
    /// old one. A table that only the copy has stands for one missing table with no more rows.
    pub(crate) fn renamed_tables(&self) -> BTreeSet<String> {
        let (Some(live), Some(stored)) = (self.before.items(SQL), self.copy.items(SQL)) else {
            return BTreeSet::new();
        };
        let is_only_in_copy =
            |table: &String| !live.contains_key(table) && self.after.count(SQL, table).is_none();
        let unclaimed = stored.iter().filter(|(table, _)| is_only_in_copy(table));
        let mut unclaimed = Vec::from_iter(unclaimed.map(|(_, rows)| *rows));
        unclaimed.sort_unstable();
        let mut renamed = BTreeSet::new();
        for (table, rows) in live.iter().filter(|(it, _)| !stored.contains_key(*it)) {
            if let Some(index) = unclaimed.iter().position(|it| it >= rows) {
                unclaimed.remove(index);
                renamed.insert(table.clone());
            }
        }
        renamed
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::DataError;
    use aegis_updates_model::data::reading::{Expiring, reading};

    use super::*;

    fn shortfall(before: &Reading, after: &Reading, copy: &Reading) -> String {
        let mut before = before.clone();
        forget_deleted(&mut before, after);
        let before = &before;
        let counts = Counts {
            before,
            after,
            copy,
        };
        let losses = counts.shortfall(&["vault".to_owned()].into());
        Vec::from_iter(losses.iter().map(Loss::to_string)).join("; ")
    }

    #[test]
    fn copy_needs_every_record_that_clients_have_not_deleted() {
        for (before, after, copy, expected) in [
            ("keys=5", "keys=9", "keys=7", ""),
            ("keys=5", "keys=9", "keys=4", "keys: 1 of 5"),
            ("keys=5", "keys=2", "keys=3", ""),
            ("keys=5", "keys=2", "keys=1", "keys: 1 of 2"),
            ("keys=5 vault=3", "keys=5 vault=3", "keys=5 vault=0", ""),
            (
                "timeseries/cpu=9",
                "timeseries/cpu=9",
                "timeseries/cpu=1",
                "",
            ),
            ("sql/a=1 sql/b=1", "sql/a=1", "sql/a=1", ""),
            (
                "sql/a=1 sql/b=1",
                "sql/a=9 sql/b=1",
                "sql/a=9",
                "sql: 1 of 2 (b)",
            ),
            ("sql/new=3", "sql/new=3", "sql/old=3", ""),
            ("sql/new=3", "sql/new=3", "sql/old=2", "sql: 3 of 3 (new)"),
            ("sql/a=3", "sql/a=3 sql/b=3", "sql/b=3", "sql: 3 of 3 (a)"),
            (
                "sql/a=3 sql/b=3",
                "sql/a=3 sql/b=3",
                "sql/c=3",
                "sql: 3 of 3 (b)",
            ),
        ] {
            let found = shortfall(&reading(before), &reading(after), &reading(copy));
            assert_eq!(found, expected, "{before} | {after} | {copy}");
        }
    }

    #[test]
    fn failed_count_excuses_nothing() {
        let refused = |model: &str| {
            let mut reading = Reading::default();
            let count = Count::Refused(DataError::NotAdmin);
            reading.models.insert(model.to_owned(), count);
            reading
        };
        let found = shortfall(&reading("keys=5"), &refused("keys"), &reading("keys=1"));
        assert_eq!(found, "keys: 4 of 5");
        let points = reading("timeseries/cpu=9");
        let found = shortfall(&points, &points, &refused("timeseries"));
        assert!(found.starts_with("timeseries: 9 unreadable"), "{found}");
    }

    #[test]
    fn unread_file_is_a_shortfall_whatever_the_counts() {
        let live = reading("keys=0");
        let mut torn = live.clone();
        let files = BTreeSet::from(["kv_store.json".to_owned()]);
        torn.unread_files.insert("keys".to_owned(), files);
        assert_eq!(shortfall(&live, &live, &torn), "keys: all in kv_store.json");
    }

    #[test]
    fn copy_needs_the_keys_with_a_ttl_unless_they_are_gone() {
        let sessions = |count| {
            let mut reading = reading("keys=0");
            reading
                .states
                .entry("keys".to_owned())
                .or_default()
                .expiring = Some(Expiring {
                count,
                last_expiry_unix_ms: 600_000,
                counted_unix_ms: 0,
            });
            reading
        };
        let found = shortfall(&sessions(4), &sessions(4), &sessions(0));
        assert_eq!(found, "keys: 4 of 4 (all that have a TTL)");
        assert_eq!(shortfall(&sessions(4), &sessions(0), &sessions(0)), "");
    }
}
