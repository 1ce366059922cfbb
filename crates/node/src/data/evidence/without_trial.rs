//! Reports what the live count shows without a further trial: which models have outgrown their
//! rehearsal, and which end with the process. It changes nothing.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading};

use super::facts::{Facts, Live, Stage};
use super::situation::Situation;

/// Returns the stored models for which the rehearsal of a rollback says nothing about the files as
/// they are now. Returns `None` if that cannot be told.
pub(crate) fn unrehearsed(facts: &Facts) -> Option<BTreeSet<&String>> {
    let Stage::Drained { readable, .. } = &facts.stage else {
        return None;
    };
    let (live, readable) = facts.counted().zip(readable.as_deref())?;
    // An unverified binary may have lost data, which only `gather` looks for. Without the encodings,
    // a change of the file format since the rehearsal would go unnoticed.
    if facts.situation != Situation::Verified || live.encodings.is_empty() {
        return None;
    }
    let mut models: BTreeSet<&String> = live.models.keys().collect();
    // `lost_with_process` covers the models in memory.
    models.retain(|model| !facts.layout.in_memory.contains(*model));
    models.retain(|model| !is_still_readable(facts, model, live, readable));
    Some(models)
}

/// Whether the rehearsal, in which the target read `readable`, covers what the model holds now.
fn is_still_readable(facts: &Facts, model: &str, live: &Reading, readable: &Reading) -> bool {
    // Later database versions added these models, so an old target may lack one. That is safe only
    // while the model is empty.
    if facts.layout.in_other_files.contains(model) && readable.lacks(model) {
        return live.total(model) == Some(0);
    }
    // Writes can change a file's format, for example by making it worth compressing.
    let encodings = |it: &Reading| it.encodings.get(model).cloned().unwrap_or_default();
    let has_new_encoding = !encodings(live).is_subset(&encodings(readable));
    // A trial of an empty model does not show that the target reads its records. Approximate records
    // reach the files late, so a second trial need not find them either.
    let has_first_records =
        live.has_records(model) && !readable.has_records(model) && !live.is_approximate(model);
    // `readable` has no items of a model that was unreadable or torn.
    readable.items(model).is_some() && !has_new_encoding && !has_first_records
}

/// Returns what only the running process holds. `survivors` are the models that a restart keeps.
pub(crate) fn lost_with_process(facts: &Facts, survivors: &BTreeSet<String>) -> Vec<Loss> {
    // The next process imports the export, so only what that left out is at risk.
    if let Some(left) = &facts.left_by_export {
        let left = left.iter().filter(|loss| !survivors.contains(&loss.model));
        return left.cloned().collect();
    }
    let lost = |model: &String| match &facts.live {
        Live::Counted(live) if live.has_records(model) => live.loss(model, &Reading::default()),
        Live::Uncounted { in_use, .. } if in_use.contains(model) => {
            Some(Loss::new(model, Amount::Uncounted))
        }
        // Nothing shows that the model is in use, or its process has already exited.
        Live::Counted(_) | Live::Uncounted { .. } | Live::Stopped => None,
    };
    let models = facts.layout.in_memory.difference(survivors);
    models.filter_map(lost).collect()
}
