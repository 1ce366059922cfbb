//! Judges what a database holds after it has exited outside a planned restart (R24, R31).
//!
//! Clients have had access since the last reading, so a lower count proves nothing. A torn file is
//! reported as soon as it is found. This function adds what only the next run's count shows:
//!
//! | The model | Result |
//! |---|---|
//! | Has a file from which the next run reads nothing | A loss |
//! | Is empty, and the run that exited left a valid file | No loss: clients emptied it |
//! | Is empty, and the next run has rewritten the file | A possible loss, if the exit was a crash |
//! | Is empty, and no file shows why | A possible loss |
//! | Has fewer records | No loss |
//!
//! After a crash, a lower count that is no loss is still a finding.

use aegis_updates_model::data::{
    CopyId, ExitFiles, Finding, LossCause, LostData, Reading, models_of,
};

/// What is known about a run that has exited.
pub(crate) struct Exit<'a> {
    /// Its last reading.
    pub held: &'a Reading,
    pub files: &'a ExitFiles,
    /// It crashed or was killed. Otherwise an operator or a reboot stopped it.
    pub is_crash: bool,
    /// The copy that has its earlier files.
    pub copy: Option<&'a CopyId>,
}

/// Compares what the next run holds (`actual`) with the last reading.
pub(crate) fn judge(exit: &Exit<'_>, actual: &Reading) -> Vec<Finding> {
    let held = exit.held;
    let unreadable = models_of(&held.unread_by(actual));
    let judge_model = |model: &String| {
        // A model that the binary does not serve is unknown, and not empty.
        if actual.items(model).is_none() || exit.files.torn.contains(model) {
            return None;
        }
        if unreadable.contains(model) {
            let lost = LostData::new(model, None, LossCause::Restart);
            return Some(Finding::Lost(lost));
        }
        let loss = held.loss(model, actual)?;
        let is_emptied = held.has_records(model) && !actual.has_records(model);
        let may_have_expired = loss.all_items(|model, item| held.may_expire(model, item));
        if is_emptied
            && !may_have_expired
            && let Some(cause) = exit.doubt_about_empty(model)
        {
            return Some(Finding::Lost(LostData::new(model, loss.records(), cause)));
        }
        let copy = exit.copy.cloned();
        exit.is_crash
            .then_some(Finding::FewerAfterCrash { loss, copy })
    };
    held.models.keys().filter_map(judge_model).collect()
}

impl Exit<'_> {
    /// Returns why a model that has become empty may be a loss, or `None` if it is none.
    fn doubt_about_empty(&self, model: &str) -> Option<LossCause> {
        if self.files.written.contains(model) {
            None
        } else if self.files.rewritten.contains(model) {
            self.is_crash.then_some(LossCause::Overwritten)
        } else {
            Some(LossCause::Unexplained)
        }
    }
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
            copy: None,
        };
        judge(&exit, actual)
    }

    #[test]
    fn emptied_model_is_judged_by_the_run_that_wrote_its_file() {
        for (groups, is_crash, cause, findings) in [
            ("", true, Some(LossCause::Unexplained), 1),
            ("", false, Some(LossCause::Unexplained), 1),
            ("left", true, None, 1),
            ("left", false, None, 0),
            ("left replaced", true, None, 1),
            ("replaced", true, Some(LossCause::Overwritten), 1),
            ("replaced", false, None, 0),
            ("torn replaced", true, None, 0),
        ] {
            let group = |name| groups.contains(name).then(|| "keys".to_owned());
            let files = ExitFiles {
                torn: group("torn").into_iter().collect(),
                written: group("left").into_iter().collect(),
                rewritten: group("replaced").into_iter().collect(),
            };
            let exit = Exit {
                held: &reading("keys=20 sql/a=3"),
                files: &files,
                is_crash,
                copy: None,
            };
            let found = judge(&exit, &reading("keys=0 sql/a=4"));
            assert_eq!(found.len(), findings, "{groups}, {is_crash}: {found:?}");
            match cause {
                Some(cause) => assert_eq!(found, lost("keys", Some(20), cause)),
                None => assert!(!found.iter().any(Finding::is_lost), "{groups}"),
            }
        }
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
