//! Answers two questions from the count of the running database, without a further trial (a run of
//! binaries on a scratch copy of the data):
//!
//! - `unrehearsed`: for which models is the rehearsal of a rollback out of date? The rehearsal ran
//!   its trials while the node served. Repeating them after the drain would keep the node out longer.
//! - `lost_with_process`: which records exist only in memory, and end with the process?
//!
//! A *model* is a kind of data, such as `sql` or `vault`. The *target* is the binary to start.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, Loss, Reading};

use super::facts::{Facts, Live, Stage};
use super::situation::Situation;

/// Returns the stored models that the target of a rollback is not known to read, because it failed
/// to in the rehearsal or because they have changed too much since.
///
/// Returns `None` if the rehearsal cannot be relied on at all.
pub(crate) fn unrehearsed(facts: &Facts) -> Option<BTreeSet<&String>> {
    let Stage::Drained { readable, .. } = &facts.stage else {
        return None;
    };
    let rehearsed = readable.as_deref()?;
    let live = facts.counted()?;
    // An unverified binary may have lost data, which only a new trial finds. Without the files'
    // encodings, a change of format since the rehearsal would go unnoticed.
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
    // Later database versions added the models `in_other_files`, so an old target may lack one.
    // That is safe only while the model is empty.
    if facts.layout.in_other_files.contains(model) && rehearsed.lacks(model) {
        return live.total(model) == Some(0);
    }
    // `rehearsed` omits a model that was unreadable, or whose files changed while they were copied.
    let was_read = rehearsed.items(model).is_some();
    // Writes can change a file's format, for example by making it worth compressing.
    let encodings = |reading: &Reading| reading.encodings.get(model).cloned().unwrap_or_default();
    let has_new_encoding = !encodings(live).is_subset(&encodings(rehearsed));
    // A trial of an empty model does not show that the target reads its records. The records of an
    // approximately counted model reach the files late, so a second trial need not find them either.
    let has_first_records =
        live.has_records(model) && !rehearsed.has_records(model) && !live.is_approximate(model);
    was_read && !has_new_encoding && !has_first_records
}

/// Returns the losses in the models that the database holds in memory. `survivors` are those of
/// these models that the target was seen to keep across a restart.
pub(crate) fn lost_with_process(facts: &Facts, survivors: &BTreeSet<String>) -> Vec<Loss> {
    // If the host exports the memory for the next process, only what it leaves out is at risk.
    if let Some(not_exported) = &facts.left_by_export {
        let mut losses = not_exported.clone();
        losses.retain(|loss| !survivors.contains(&loss.model));
        return losses;
    }
    let whole_model = |model: &String| match &facts.live {
        // Compared with an empty reading, every record is lost.
        Live::Counted(live) if live.has_records(model) => live.loss(model, &Reading::default()),
        Live::Uncounted { in_use, .. } if in_use.contains(model) => {
            Some(Loss::new(model, Amount::Uncounted))
        }
        // Nothing shows that the model is in use, or its process has already exited.
        Live::Counted(_) | Live::Uncounted { .. } | Live::Stopped => None,
    };
    let at_risk = facts.layout.in_memory.difference(survivors);
    at_risk.filter_map(whole_model).collect()
}
