//! Reports what the live count shows without a further trial: which models have outgrown their
//! rehearsal, and which end with the process. It changes nothing.

use std::collections::BTreeSet;

use crate::data::facts::{Facts, Live, Stage};
use crate::data::reading::{Amount, Loss, Reading};
use crate::data::situation::Situation;

/// Returns the stored models for which the rehearsal of a rollback says nothing about the files as
/// they are now. Returns `None` if that cannot be told.
pub fn unrehearsed(facts: &Facts) -> Option<BTreeSet<&String>> {
    let Stage::Drained { readable, .. } = &facts.stage else {
        return None;
    };
    let (live, readable) = facts.counted().zip(readable.as_deref())?;
    let none = BTreeSet::new();
    let is_rehearsed = |model: &String| {
        // A model that the target does not have is safe only while it is empty.
        if facts.layout.in_other_files.contains(model) && readable.lacks(model) {
            return live.total(model) == Some(0);
        }
        let [now, then] = [live, readable].map(|it| it.encodings.get(model).unwrap_or(&none));
        let has_new_encoding = !now.is_subset(then);
        // A trial of an empty model does not show that the target reads its records.
        let has_first_records =
            live.has_records(model) && !readable.has_records(model) && !live.is_approximate(model);
        readable.items(model).is_some() && !has_new_encoding && !has_first_records
    };
    let models = live
        .models
        .keys()
        .filter(|model| !facts.layout.in_memory.contains(*model));
    (facts.situation == Situation::Verified && !live.encodings.is_empty())
        .then(|| models.filter(|model| !is_rehearsed(model)).collect())
}

/// Returns what only the running process holds. `survivors` are the models that a restart keeps.
pub fn lost_with_process(facts: &Facts, survivors: &BTreeSet<String>) -> Vec<Loss> {
    if let Some(left) = &facts.left_by_export {
        let left = left.iter().filter(|loss| !survivors.contains(&loss.model));
        return left.cloned().collect();
    }
    let lost = |model: &String| match &facts.live {
        Live::Counted(live) if live.has_records(model) => live.loss(model, &Reading::default()),
        Live::Uncounted { in_use, .. } if in_use.contains(model) => {
            Some(Loss::new(model, Amount::Uncounted))
        }
        _ => None,
    };
    let models = facts.layout.in_memory.difference(survivors);
    models.filter_map(lost).collect()
}
