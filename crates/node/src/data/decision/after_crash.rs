//! Judges what a database holds after it has exited without its save (R24).
//!
//! Clients have had access since the earlier count, so a lower count proves nothing. Only a file that
//! yields no records, or a model that has become empty, is reported as a loss.

use aegis_updates_model::data::{CopyId, Finding, LossCause, LostData, Reading, models_of};

/// Compares `actual` with what the database `held` before the exit. `copy` has its earlier files.
pub(crate) fn judge(held: &Reading, actual: &Reading, copy: Option<&CopyId>) -> Vec<Finding> {
    let unreadable = models_of(&held.unread_by(actual));
    let judge_model = |model: &String| {
        // A model that the binary does not serve is unknown, and not empty.
        actual.items(model)?;
        if unreadable.contains(model) {
            let lost = LostData::new(model, None, LossCause::Restart);
            return Some(Finding::Lost(lost));
        }
        let loss = held.loss(model, actual)?;
        let is_emptied = held.has_records(model) && !actual.has_records(model);
        let may_have_expired = loss.all_items(|model, item| held.may_expire(model, item));
        if is_emptied && !may_have_expired {
            let lost = LostData::new(model, loss.records(), LossCause::Unexplained);
            return Some(Finding::Lost(lost));
        }
        let copy = copy.cloned();
        Some(Finding::FewerAfterCrash { loss, copy })
    };
    held.models.keys().filter_map(judge_model).collect()
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::reading;

    use super::*;

    fn lost(model: &str, records: Option<u64>, cause: LossCause) -> Vec<Finding> {
        vec![Finding::Lost(LostData::new(model, records, cause))]
    }

    #[test]
    fn emptied_model_is_a_loss() {
        let findings = judge(
            &reading("keys=20 sql/a=3"),
            &reading("keys=0 sql/a=4"),
            None,
        );
        assert_eq!(findings, lost("keys", Some(20), LossCause::Unexplained));
    }

    #[test]
    fn newly_unreadable_file_is_a_loss_despite_a_higher_count() {
        let held = reading("documents/a=1 documents/b=1");
        let mut actual = reading("documents/b=9");
        let files = ["documents/a.json".to_owned()].into();
        actual.unread_files.insert("documents".to_owned(), files);
        let findings = judge(&held, &actual, None);
        assert_eq!(findings, lost("documents", None, LossCause::Restart));
        assert_eq!(judge(&actual, &actual, None), []);
    }

    #[test]
    fn other_lower_counts_are_only_findings() {
        for (held, actual) in [("keys=20", "keys=1"), ("timeseries=9", "timeseries=0")] {
            let findings = judge(&reading(held), &reading(actual), None);
            assert!(
                matches!(findings[..], [Finding::FewerAfterCrash { .. }]),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn model_without_a_count_is_not_judged() {
        assert_eq!(judge(&reading("keys=20"), &reading("sql=1"), None), []);
    }
}
