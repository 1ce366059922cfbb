//! Answers two questions from the record counts of the running database, so that the host need not run
//! another *trial*: a run of binaries on a scratch copy of the data.
//!
//! - `unrehearsed`: for which models is the rehearsal of a rollback out of date? The *rehearsal* is the set
//!   of trials that ran while the node served. Repeating them after the drain would keep the node out of
//!   rotation longer.
//! - `lost_with_process`: which records exist only in memory, and are lost when the process exits?
//!
//! A *model* is a kind of data, such as `sql` or `vault`. A *reading* holds one binary's record counts, by
//! model. The *target* is the binary to start.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading};

use super::facts::{Facts, Live, Stage};
use super::situation::Situation;

/// Returns the models in files that the target of a rollback is not known to read. Either the target failed
/// to read them in the rehearsal, or they have changed since in a way that `is_still_readable` rejects.
///
/// Returns `None` if the rehearsal cannot be relied on at all, or if the node is not drained yet.
pub(crate) fn unrehearsed(facts: &Facts) -> Option<BTreeSet<&String>> {
    let Stage::Drained { readable, .. } = &facts.stage else {
        return None;
    };
    let rehearsed = readable.as_deref()?;
    let live = facts.counted()?;
    // A binary whose data is not verified yet may have lost records, which only a new trial finds. And if
    // the files' encodings (such as plain or compressed) are unknown, a change since the rehearsal would go
    // unnoticed.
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
    // `in_other_files` lists the models that later database versions added, so an old target may not have
    // the model at all. The rollback is then safe only if the model is empty.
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
    // If the host exports these models to import them into the next process, only the records that the
    // export leaves out are at risk.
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
