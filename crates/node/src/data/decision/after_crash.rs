//! Decides whether a database has lost data in an exit outside a planned restart, such as a crash.
//!
//! A *run* is one process of the database. A *reading* is a count of the records of each *model* (a kind of
//! data, such as `sql`). `judge` compares the last reading of the *old run*, which exited, with a reading
//! of the *next run*. Clients may have deleted records between the two, so a lower count alone proves no
//! loss. For each model, the first matching row applies:
//!
//! | In the next run, the model | Result |
//! |---|---|
//! | Has a file that the database does not read | A loss |
//! | Is empty, and the old run left a valid file without records | No loss: clients emptied it |
//! | Is empty, and neither run has written its file since the last reading | A possible loss |
//! | Is empty after a crash | A possible loss |
//! | Is empty after a clean stop | A possible loss if the binary was replaced, or another model is empty too |
//! | Has fewer records | No loss |
//!
//! A loss and a possible loss are both reported as `Finding::Lost`. After a crash, any other lower count is
//! reported as a note, `FewerAfterCrash`.
//!
//! An exit during a save can leave a file *torn*: cut off, or without any bytes. The host reports such a
//! file as soon as it finds it, so `judge` skips that file's model.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    CopyId, ExitFiles, Finding, LossCause, LostData, Reading, models_of,
};
use aegis_updates_model::plans::data_policy::SQL;

/// What is known about the old run and its exit.
pub(crate) struct Exit<'a> {
    /// The run's last reading.
    pub held: &'a Reading,
    /// The models, grouped by what has happened to their files since that reading. The old run left a
    /// `torn` file, or a valid one (`written`). A valid file is also `filled` if it is large enough to hold
    /// records. A file is `rewritten` if the next run has replaced it.
    pub files: &'a ExitFiles,
    /// The run crashed or was killed. Otherwise an operator or a reboot stopped it.
    pub is_crash: bool,
    /// The next run has a binary that was installed outside a plan.
    pub is_binary_replaced: bool,
    /// The copy of the data directory from before the exit, which a finding names for the operator.
    pub copy: Option<&'a CopyId>,
}

/// Compares the next run's reading (`actual`) with the last reading, and returns at most one finding for
/// each model.
pub(crate) fn judge(exit: &Exit<'_>, actual: &Reading) -> Vec<Finding> {
    let unreadable = models_of(&exit.held.unread_by(actual));
    let mut models = Vec::from_iter(exit.held.models.keys());
    // Skip the models with a torn file. Also skip those that the next run has no count for, because their
    // content is unknown and must not be taken for empty.
    models.retain(|model| actual.items(model).is_some() && !exit.files.torn.contains(*model));
    // If someone has installed another binary outside a plan, that binary may ignore files that it cannot
    // read. Those files are still intact, so they are not reported here. `records::replacement` tracks
    // them.
    models.retain(|model| !(exit.is_binary_replaced && unreadable.contains(*model)));
    let emptied = models.iter().filter(|it| exit.is_emptied(it, actual));
    // Clients can empty one model, as a worker empties its queue. Several empty models at once suggest
    // that the database was started on the wrong directory.
    let are_several_empty = emptied.count() > 1;

    let judge_model = |model: &String| {
        if unreadable.contains(model) {
            let lost = LostData::new(model, None, LossCause::Restart);
            return Some(Finding::Lost(lost));
        }
        let loss = exit.held.loss(model, actual)?;
        if exit.is_emptied(model, actual)
            && let Some(cause) = exit.doubt_about_empty(model, actual, are_several_empty)
        {
            return Some(Finding::Lost(LostData::new(model, loss.records(), cause)));
        }
        let copy = exit.copy.cloned();
        exit.is_crash
            .then_some(Finding::FewerAfterCrash { loss, copy })
    };
    models.into_iter().filter_map(judge_model).collect()
}

impl Exit<'_> {
    /// Whether the model has lost all its records, or the `sql` model has lost one of its named databases.
    /// Returns false if the missing records may simply have expired.
    fn is_emptied(&self, model: &str, actual: &Reading) -> bool {
        let Some(loss) = self.held.loss(model, actual) else {
            return false;
        };
        let is_model_empty = self.held.has_records(model) && !actual.has_records(model);
        // Each named SQL database has its own file, so one can be lost while the others remain.
        let is_database_gone =
            model == SQL && !sql_databases(self.held).is_subset(&sql_databases(actual));
        let may_have_expired = loss.all_items(|model, item| self.held.may_expire(model, item));
        (is_model_empty || is_database_gone) && !may_have_expired
    }

    /// Returns the cause to report for a possible loss in a model that has become empty. Returns `None`
    /// if clients have probably emptied it.
    fn doubt_about_empty(
        &self,
        model: &str,
        actual: &Reading,
        are_several_empty: bool,
    ) -> Option<LossCause> {
        let files = self.files;
        // Decide whether the old run saved the model without records. The file's size (`filled`) normally
        // shows that, but an SQL file is also large if it holds only table definitions. If the next run has
        // tables, it has loaded the file, so the missing rows were already absent when the old run saved
        // it.
        let has_tables = model == SQL && !sql_databases(actual).is_empty();
        let was_left_empty =
            files.written.contains(model) && (has_tables || !files.filled.contains(model));
        let has_changed = files.written.contains(model) || files.rewritten.contains(model);
        if was_left_empty {
            None
        } else if !has_changed {
            // A deletion by a client would have been saved to the file, but neither run has written it.
            Some(LossCause::Unexplained)
        } else if self.is_crash {
            // The crash may have damaged the file before the next run replaced it.
            Some(LossCause::Overwritten)
        } else {
            // A clean stop damages no file, so suspect a loss only if there is another sign of trouble.
            (self.is_binary_replaced || are_several_empty).then_some(LossCause::Unexplained)
        }
    }
}

/// Returns the SQL databases that have a table. A table is named `database/table`, except in the default
/// database, which is returned as `None`.
fn sql_databases(reading: &Reading) -> BTreeSet<Option<&str>> {
    let tables = reading.items(SQL).into_iter().flat_map(|it| it.keys());
    let qualified = tables.map(|table| table.split_once('/'));
    qualified
        .map(|it| it.map(|(database, _)| database))
        .collect()
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::reading;

    use super::*;

    fn lost(model: &str, records: Option<u64>, cause: LossCause) -> Vec<Finding> {
        vec![Finding::Lost(LostData::new(model, records, cause))]
    }

    fn after_crash(held: &Reading, actual: &Reading) -> Vec<Finding> {
        let exit = Exit {
            held,
            files: &ExitFiles::default(),
            is_crash: true,
            is_binary_replaced: false,
            copy: None,
        };
        judge(&exit, actual)
    }

    /// Returns the cause of each loss. `facts` names what the files show, and how the run ended.
    fn causes(facts: &str, held: &str, actual: &str) -> Vec<LossCause> {
        let held = reading(held);
        let group = |name| match facts.contains(name) {
            true => held.models.keys().cloned().collect(),
            false => BTreeSet::new(),
        };
        let files = ExitFiles {
            torn: group("torn"),
            written: group("left"),
            filled: group("full"),
            rewritten: group("replaced"),
        };
        let exit = Exit {
            held: &held,
            files: &files,
            is_crash: facts.contains("crash"),
            is_binary_replaced: facts.contains("downgrade"),
            copy: None,
        };
        let findings = judge(&exit, &reading(actual)).into_iter();
        let cause = |finding| match finding {
            Finding::Lost(lost) => Some(lost.cause),
            _ => None,
        };
        findings.filter_map(cause).collect()
    }

    #[test]
    fn emptied_model_is_judged_by_the_run_that_wrote_its_file() {
        for (facts, expected) in [
            ("crash", Some(LossCause::Unexplained)),
            ("stop", Some(LossCause::Unexplained)),
            ("crash left", None),
            ("crash left replaced", None),
            ("crash left full replaced", Some(LossCause::Overwritten)),
            ("crash replaced", Some(LossCause::Overwritten)),
            ("crash torn replaced", None),
            ("stop replaced", None),
            ("stop left full replaced", None),
            ("downgrade left full replaced", Some(LossCause::Unexplained)),
        ] {
            let found = causes(facts, "keys=20 sql/a=3", "keys=0 sql/a=4");
            assert_eq!(found, Vec::from_iter(expected), "{facts}");
        }
    }

    #[test]
    fn start_on_an_empty_directory_is_a_possible_loss() {
        let found = causes(
            "stop left full replaced",
            "keys=2 graph=3",
            "keys=0 graph=0",
        );
        assert_eq!(found, [LossCause::Unexplained; 2]);
    }

    #[test]
    fn sql_is_judged_by_its_databases() {
        assert_eq!(causes("crash left full", "sql/a=3", "sql/a=0"), []);
        let found = causes("crash replaced", "sql/a=3 sql/shop/b=1", "sql/shop/b=1");
        assert_eq!(found, [LossCause::Overwritten]);
    }

    #[test]
    fn newly_unreadable_file_is_a_loss_despite_a_higher_count() {
        let held = reading("documents/a=1 documents/b=1");
        let mut actual = reading("documents/b=9");
        let files = ["documents/a.json".to_owned()].into();
        actual.unread_files.insert("documents".to_owned(), files);
        let findings = after_crash(&held, &actual);
        assert_eq!(findings, lost("documents", None, LossCause::Restart));
        assert_eq!(after_crash(&actual, &actual), []);
    }

    #[test]
    fn other_lower_counts_are_only_findings() {
        for (held, actual) in [("keys=20", "keys=1"), ("timeseries=9", "timeseries=0")] {
            let findings = after_crash(&reading(held), &reading(actual));
            assert!(
                matches!(findings[..], [Finding::FewerAfterCrash { .. }]),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn model_without_a_count_is_not_judged() {
        assert_eq!(after_crash(&reading("keys=20"), &reading("sql=1")), []);
    }
}
