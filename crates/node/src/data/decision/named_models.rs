//! Proposes `restart --restore-copy COPY --accept-loss MODEL`, with which an operator returns some
//! *models* (kinds of data, such as `sql`) to their state in a saved copy of the data directory.
//!
//! `--accept-loss` has two roles here. It selects the models to restore, and it gives the operator's
//! *consent* to lose their changes since the copy. The special value `other-files` (`OTHER_FILES`)
//! selects the files of no known model, and also the models that `Layout::in_other_files` groups with
//! them.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Objection, Reading, Restore, Start, does_not_start, merge,
};
use aegis_updates_model::plans::data_policy::{OTHER_FILES, REPLICATED_WRITES};

use super::proposal::{Proposal, survivors};
use crate::data::evidence::{Facts, Stop};

/// Proposes the restore from `copy`, or refuses one that cannot work.
pub(super) fn propose(facts: &Facts, copy: &CopyId) -> Result<Proposal, Stop> {
    // A converted copy is the temporary export of a single model, and no saved data directory.
    if copy.is_converted() || !facts.copies.iter().any(|known| known.id == *copy) {
        return Err(Objection::NoSuchCopy(copy.clone()).into());
    }
    let models = covered_restorable(facts);
    check_names(facts, &models)?;
    // A `Reading` holds record counts. After the restart, the restored models must match those of the
    // copy.
    let expected = match facts.task.policy.skip_rehearsal {
        true => None,
        false => Some(ask_to_read_copy(facts, copy, &models)?),
    };
    let loss = |model: &String| Loss::new(model, Amount::ChangesSince(copy.clone()));
    let named = explicitly_named(facts, &models);
    // `missing` is what an earlier, failed attempt at this restart has already lost.
    let losses = merge(named.iter().map(loss).collect(), facts.situation.missing());
    let start = Start {
        // The models that are held in memory, and that the binary still had when it ran on the copy.
        survivors: expected.as_ref().map(|it| survivors(facts, it)),
        restores: vec![Restore::of_models(copy, models, expected)],
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Fails if there are no `models` to restore, or if another name in `--accept-loss` is unknown.
fn check_names(facts: &Facts, models: &BTreeSet<String>) -> Result<(), Stop> {
    let mut restorable = facts.layout.restorable.clone();
    restorable.insert(OTHER_FILES.to_owned());
    if models.is_empty() {
        return Err(Objection::NothingToRestore { restorable }.into());
    }
    // An accepted name that restores nothing is not always a typo. The restart itself may need consent
    // for what is only in memory, or for the writes that peers replicate while the node is down. The name
    // of any model in the current or the last verified count is allowed too.
    for model in facts.task.policy.accept_loss.difference(models) {
        let mut readings = facts.counted().into_iter().chain(&facts.earlier);
        let is_known = model == REPLICATED_WRITES
            || facts.layout.in_memory.contains(model)
            || readings.any(|reading| reading.models.contains_key(model));
        if !is_known {
            let model = model.clone();
            return Err(Objection::NoSuchModel { model, restorable }.into());
        }
    }
    Ok(())
}

/// Asks for a trial in which the binary to start runs on a scratch copy of `copy`, and returns its record
/// counts. Refuses the restore if the binary does not start, or if one of `models` has a file with
/// content from which the binary reads no record.
fn ask_to_read_copy(
    facts: &Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
) -> Result<Reading, Stop> {
    let reading = facts.ask_what_target_reads(&Files::Copy(copy.clone()))?;
    let reading = reading.map_err(does_not_start)?;
    // A file from which the running database reads no record either is no reason to refuse. If the
    // database cannot be counted now, its last verified count (`earlier`) shows which files those are.
    let current = facts.counted().or(facts.earlier.as_ref());
    let mut losses = current.unwrap_or(&Reading::default()).unread_by(reading);
    losses.retain(|loss| models.contains(&loss.model));
    if !losses.is_empty() {
        let copy = copy.clone();
        return Err(Objection::UnreadableCopy { copy, losses }.into());
    }
    Ok(reading.clone())
}

/// Returns the models to restore: those that the consent covers and that have files.
pub(super) fn covered_restorable(facts: &Facts) -> BTreeSet<String> {
    let accepted = facts.task.policy.accepted(&facts.layout.in_other_files);
    let has_files =
        |model: &&String| facts.layout.restorable.contains(*model) || *model == OTHER_FILES;
    accepted.iter().filter(has_files).cloned().collect()
}

/// Returns the `restored` models that `--accept-loss` lists by name. Only these are reported as losses,
/// so that the report uses the operator's own words. The models that `other-files` selects are reported
/// together under that name.
pub(super) fn explicitly_named(facts: &Facts, restored: &BTreeSet<String>) -> BTreeSet<String> {
    restored & &facts.task.policy.accept_loss
}
