//! Decides what to restore, and what that loses, for `restart --restore-copy COPY --accept-loss MODEL`.
//! With this command, an operator returns some models to their state in a copy.
//!
//! `--accept-loss` has two roles here. It selects the models to restore, and it gives the operator's
//! *consent* to lose their changes since the copy. The special value `other-files` (`OTHER_FILES`)
//! selects the files that belong to no known model. It also selects the models that later database
//! versions added (`Layout::in_other_files`), because a host that does not know those models treats their
//! files as other files, and the value must mean the same on every host.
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
    // A converted copy is a temporary export of one model for an older binary. It is not a saved data
    // directory, so an operator cannot restore it.
    if copy.is_converted() || !facts.copies.iter().any(|known| known.id == *copy) {
        return Err(Objection::NoSuchCopy(copy.clone()).into());
    }
    let models = covered_restorable(facts);
    check_names(facts, &models)?;
    // `expected` holds the record counts of the copy, which the restored models must match after the
    // restart. Counting them takes a trial, which `--skip-rehearsal` omits.
    let expected = if facts.task.policy.skip_rehearsal {
        None
    } else {
        Some(ask_to_read_copy(facts, copy, &models)?)
    };
    let named = explicitly_named(facts, &models);
    let changes = Loss::of_each(&named, &Amount::ChangesSince(copy.clone()));
    // An earlier, failed attempt at this restart may already have lost records.
    let losses = merge(changes, facts.situation.missing());
    let start = Start {
        // The models that are held in memory, and that the target still had in the trial.
        survivors: expected.as_ref().map(|it| survivors(facts, it)),
        restores: vec![Restore::of_models(copy, models, expected)],
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Fails if `--accept-loss` selects no model to restore (`models` is empty), or has an unknown name.
fn check_names(facts: &Facts, models: &BTreeSet<String>) -> Result<(), Stop> {
    let mut restorable = facts.layout.restorable.clone();
    restorable.insert(OTHER_FILES.to_owned());
    if models.is_empty() {
        return Err(Objection::NothingToRestore { restorable }.into());
    }
    // A name that selects nothing to restore is not always a typo. The operator may be accepting a loss
    // that the restart itself causes: of a model that is only in memory, or of the writes that peers
    // replicate while the node is down. Any model that the database has now, or had when its data was
    // last verified, is a known name too.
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

/// Asks for a trial in which the binary to start runs on a scratch copy of `copy`, and returns the record
/// counts from that trial. Refuses the restore if the binary does not start, or if it leaves a file of
/// `models` *unread*: the file has content, but the binary reads no record from it.
fn ask_to_read_copy(
    facts: &Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
) -> Result<Reading, Stop> {
    let reading = facts.ask_what_target_reads(&Files::Copy(copy.clone()))?;
    let reading = reading.map_err(does_not_start)?;
    // A file that is already unread in the running database is no reason to refuse. If the database
    // cannot be counted now, its last verified count (`earlier`) shows which files were unread.
    let current = facts.counted().or(facts.earlier.as_ref());
    let mut losses = current.unwrap_or(&Reading::default()).unread_by(reading);
    losses.retain(|loss| models.contains(&loss.model));
    if !losses.is_empty() {
        let copy = copy.clone();
        return Err(Objection::UnreadableCopy { copy, losses }.into());
    }
    Ok(reading.clone())
}

/// Returns the models to restore: those that `--accept-loss` selects and that are stored in files.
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
