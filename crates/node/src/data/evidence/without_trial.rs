//! Answers two questions from the record counts of the running database, so that the host need not run
//! another trial:
//!
//! - `unrehearsed`: for which models is the rehearsal of a rollback out of date? Repeating its trials after
//!   the drain would keep the node out of rotation longer.
//! - `lost_with_process`: which records exist only in memory, and are lost when the process exits?

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading};

use super::facts::{Facts, Live, Stage};
use super::situation::Situation;

/// Returns the models that the target of a rollback is not known to read, among those that are stored on
/// disk. Either the target failed to read such a model in the rehearsal, or the model has changed since in
/// a way that `is_still_readable` rejects.
///
/// Returns `None` if the rehearsal cannot be relied on at all, or if the node is not drained yet.
pub(crate) fn unrehearsed(facts: &Facts) -> Option<BTreeSet<&String>> {
    let Stage::Drained { readable, .. } = &facts.stage else {
        return None;
    };
    let rehearsed = readable.as_deref()?;
    let live = facts.counted()?;
    // The rehearsal also cannot be relied on in these two cases:
    //
    // - A binary has run on the files, and its data has not passed the checks yet. That binary may have
    //   lost records, which only a new trial finds.
    // - The files' encodings (such as plain or compressed) are unknown, so a change of encoding since the
    //   rehearsal would go unnoticed.
    if facts.situation != Situation::Verified || live.encodings.is_empty() {
        return None;
    }
    let mut models: BTreeSet<&String> = live.models.keys().collect();
    models.retain(|model| {
        facts.is_stored(model) && !is_still_readable(facts, model, live, rehearsed)
    });
    Some(models)
}

/// Whether the target's reading in the rehearsal, `rehearsed`, shows that it can read what the model
/// holds now.
fn is_still_readable(facts: &Facts, model: &str, live: &Reading, rehearsed: &Reading) -> bool {
    // Despite its name, `in_other_files` is a set of models: those that later database versions added. If
    // the older target does not have such a model, the rollback is safe only while that model is empty.
    if facts.layout.in_other_files.contains(model) && rehearsed.lacks(model) {
        return live.total(model) == Some(0);
    }
    // `rehearsed` omits a model that was unreadable, or whose files changed while they were copied.
    let was_read = rehearsed.items(model).is_some();
    // Writes can change a file's format, for example by making it worth compressing.
    let encodings = |reading: &Reading| reading.encodings.get(model).cloned().unwrap_or_default();
    let has_new_encoding = !encodings(live).is_subset(&encodings(rehearsed));
    // If the model was empty in the rehearsal, that trial does not show that the target reads its records.
    // A model with only an approximate count is exempt: its records reach the files late, so a new trial
    // might not find them either.
    let has_first_records =
        live.has_records(model) && !rehearsed.has_records(model) && !live.is_approximate(model);
    was_read && !has_new_encoding && !has_first_records
}

/// Returns what a stop loses in the models that the database holds only in memory. The models in
/// `survivors` are exempt, because the target still had their records after its start in a trial.
pub(crate) fn lost_with_process(facts: &Facts, survivors: &BTreeSet<String>) -> Vec<Loss> {
    // The host may export these models before the stop, and import them into the next process. In that case
    // `left_by_export` is set, and lists the only records at risk: those that the export leaves out.
    if let Some(not_exported) = &facts.left_by_export {
        let mut losses = not_exported.clone();
        losses.retain(|loss| !survivors.contains(&loss.model));
        return losses;
    }
    let whole_model = |model: &String| match &facts.live {
        // The loss is the difference from an empty reading, which is every record.
        Live::Counted(live) if live.has_records(model) => live.loss(model, &Reading::default()),
        Live::Uncounted { in_use, .. } if in_use.contains(model) => {
            Some(Loss::new(model, Amount::Uncounted))
        }
        // The model is empty, nothing shows that it is in use, or the process has already exited.
        Live::Counted(_) | Live::Uncounted { .. } | Live::Stopped => None,
    };
    let at_risk = facts.layout.in_memory.difference(survivors);
    at_risk.filter_map(whole_model).collect()
}
