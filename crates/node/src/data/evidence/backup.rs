//! Judges whether a copy of a serving node has the records that the node had saved when the backup began.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading, merge};
use aegis_updates_model::plans::data_policy::SQL;

/// The counts around one copy.
pub(crate) struct Counts<'a> {
    /// The live database, before the first attempt to copy it.
    pub before: &'a Reading,
    /// The live database after the copy. Clients may have deleted records in between.
    pub after: &'a Reading,
    /// What the node's binary has read from the copy.
    pub copy: &'a Reading,
}

impl Counts<'_> {
    /// Returns what the copy lacks. The models in `in_memory` have no files, and are exported instead.
    pub(crate) fn shortfall(&self, in_memory: &BTreeSet<String>) -> Vec<Loss> {
        let stored = self.before.only(|model| !in_memory.contains(model));
        let mut lacking = stored.only(|model| !self.may_lag(model));
        lacking.retain(|model, item, count| {
            let remaining = self.after.items(model).map(|it| it.get(item).copied());
            let expected = remaining.map_or(count, |it| count.min(it.unwrap_or(0)));
            self.copy.count(model, item).unwrap_or(0) < expected
        });
        let renamed = self.renamed_tables();
        lacking.retain(|model, item, _| model != SQL || !renamed.contains(item));

        let mut losses = Loss::of_each(&self.before.unsaved, &Amount::Unsaved);
        losses = merge(losses, self.before.unread_by(self.copy));
        losses = merge(losses, stored.hidden_by(self.copy));
        merge(losses, lacking.losses(self.copy))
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
    use aegis_updates_model::data::reading::{Count, reading};

    use super::*;

    fn shortfall(before: &Reading, after: &Reading, copy: &Reading) -> String {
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
            ("keys=5", "keys=2", "keys=1", "keys: 4 of 5"),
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
                "sql: 1 of 1 (b)",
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
    fn unread_file_or_failing_save_is_a_shortfall_whatever_the_counts() {
        let live = reading("keys=0");
        let mut torn = live.clone();
        let files = BTreeSet::from(["kv_store.json".to_owned()]);
        torn.unread_files.insert("keys".to_owned(), files);
        assert_eq!(shortfall(&live, &live, &torn), "keys: all in kv_store.json");
        let mut failing = live.clone();
        failing.unsaved.insert("timeseries".to_owned());
        assert!(
            shortfall(&failing, &live, &live).starts_with("timeseries: the database has failed")
        );
    }
}
