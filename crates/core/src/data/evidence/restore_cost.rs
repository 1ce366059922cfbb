//! Reports what restoring models from a copy would discard. It restores nothing, and a changed
//! file is a loss unless its records are proven to equal the copy's.
//!
//! | The model's files | Its records | Loss |
//! |---|---|---|
//! | Equal the copy's | | What the target still does not read |
//! | Differ | Are proven equal | None |
//! | Differ | Differ, or cannot be compared | Every change since the copy |

use std::collections::BTreeSet;

use crate::data::copy::CopyId;
use crate::data::facts::{Facts, Files, Stop, Trial};
use crate::data::reading::{Amount, Loss, Reading, models_of};
use crate::data::reasons::Hold;

/// What restoring some models from the target's own copy would do.
pub struct RestoreCost<'a> {
    /// What the target reads from the copy.
    pub restored: &'a Reading,
    /// The models whose content is not proven to equal the copy's.
    pub losses: Vec<Loss>,
}

/// Compares the content of `models` in the files with that in `copy`. The same binary hashes both,
/// so the file format does not matter. `target` is what the target reads from the files.
pub fn cost_of_restore<'a>(
    facts: &'a Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
    target: Option<&Reading>,
) -> Result<RestoreCost<'a>, Stop> {
    let hashing = |files: &Files, binaries| {
        facts.trial(Trial {
            digests: models.clone(),
            ..Trial::new(files, binaries)
        })
    };
    let (both, writer) = ([facts.task.target, facts.writer], [facts.writer]);
    let on_copy = hashing(&Files::Copy(copy.clone()), &both)?;
    let restored = on_copy.step(0).map_err(|detail| Hold::DoesNotStart {
        detail: detail.to_owned(),
    })?;
    // What the writer reads from the copy, and from the current files.
    let saved = on_copy.step(1).ok();
    let current = match saved {
        Some(_) => hashing(&facts.files(), &writer)?.step(0).ok(),
        None => None,
    };
    let changed = facts.changed_since(copy)?;

    let mut losses = Vec::new();
    for model in models.intersection(&changed) {
        if !is_proven_equal(facts, model, restored, saved.zip(current)) {
            let now = facts.counted().or(current);
            losses.push(discarded_changes(model, now, restored, target));
        }
    }
    if let Some(reader) = current.or(facts.counted()) {
        // These files are named, because an operator who repairs them may need no restore.
        let mut damaged = reader.newly_unread(restored);
        damaged.retain(|file| losses.iter().any(|loss| loss.model == file.model));
        losses.extend(damaged);
        // Restoring identical files does not make the target read more of them.
        let identical = models.difference(&changed);
        losses.extend(identical.filter_map(|model| reader.loss(model, restored)));
    }
    Ok(RestoreCost { restored, losses })
}

/// Whether the writer reads the whole model, with the same records, from the copy and the files.
fn is_proven_equal(
    facts: &Facts,
    model: &str,
    restored: &Reading,
    by_writer: Option<(&Reading, &Reading)>,
) -> bool {
    let Some((saved, current)) = by_writer else {
        return false;
    };
    // A writer that drops a model at each start reads the same nothing from both.
    let reads_all = saved.items(model) == restored.items(model)
        && facts
            .counted()
            .is_none_or(|live| live.items(model) == current.items(model))
        && (saved.has_records(model) || facts.counted().is_some());
    // A file that yields nothing may still hold what clients wrote.
    let has_unread_file = models_of(&current.newly_unread(saved)).contains(model);
    reads_all && !has_unread_file && saved.has_same_records(model, current)
}

/// Describes the loss of a model's changes, with the files that make its restore necessary.
fn discarded_changes(
    model: &str,
    now: Option<&Reading>,
    restored: &Reading,
    target: Option<&Reading>,
) -> Loss {
    let now = now.and_then(|now| now.total_with_expiring(model));
    let copy = restored.total_with_expiring(model);
    let none = BTreeSet::new();
    let unread_now = target.and_then(|it| it.unread_files.get(model));
    let unread_in_copy = restored.unread_files.get(model).unwrap_or(&none);
    let newly_unread = unread_now.unwrap_or(&none).difference(unread_in_copy);
    let unread = newly_unread.cloned().collect();
    Loss::new(model, Amount::Changes { now, copy, unread })
}
