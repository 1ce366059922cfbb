//! Finds what a start would lose of the *other files*: the files in the data directory that belong to no
//! model whose records the host can count. An example is a write-ahead log that a later release introduces.
//!
//! `evidence::file_risks` holds the rules. This module gathers their input, and reports each loss under the
//! name `other-files`, as if that were a model. Restoring a file discards its newer content, so a restore
//! is a loss too. The host calls `losses` up to three times: in the rehearsal, after the drain, and after
//! the database has stopped.
//!
//! An *entry* is a file or directory at the top of the data directory. It is *cleared* once a trial of this
//! writer and target has checked it, so that later calls can skip the trial. `collapsed(a, b)` lists the
//! files that have content in listing `a`, and are emptied in `b`.
//!
//! An `ask_` call returns `Stop::Ask` until the host has gathered that fact and repeats the decision.

mod listings;
mod rollback;

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, CopyKind, Files, Loss, PATH_PREFIX, Restore, Start, Storage, entry_of, merge,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

pub(crate) use self::listings::finished_trial;
use self::listings::{ask_for_clean_stops, ask_for_listing};
use crate::data::evidence::{Facts, Live, Situation, Stop, collapsed, filled_entries};

/// Returns what the planned `start` would lose of the other files. Also adds to `start` the restores of
/// files that cannot stay as they are, and sets its `cleared_entries`.
pub(crate) fn losses(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    // The restore of a `--back-up-data` copy or of an archive replaces every file, and lists its own losses.
    let replaces_every_file = start.restores_backup || facts.task.policy.archive().is_some();
    if facts.layout.storage != Storage::Directory || replaces_every_file {
        return Ok(Vec::new());
    }
    let binaries = [facts.writer, facts.task.target];
    start.cleared_entries = facts.file_history.cleared(binaries);
    let already_lost = emptied_by_failed_start(facts, start)?;
    let newly_lost = if facts.was_rehearsed() && facts.live != Live::Stopped {
        // The drained database still runs, and the rehearsal has already judged its files. Wait for the
        // check after the database has stopped, which shows more than another trial would.
        Vec::new()
    } else if facts.task.is_rollback || facts.task.policy.restore_copy.is_some() {
        rollback::losses(facts, start)?
    } else {
        Vec::from_iter(lost_by_update(facts, start)?)
    };
    let mut losses = merge(Vec::from_iter(already_lost), newly_lost);
    if !losses.is_empty() {
        losses.extend(models_restored_by_consent(facts)?);
    }
    Ok(losses)
}

/// Returns the loss in the files that the new release empties in a trial, and records the cleared entries
/// in `start`. An update restores nothing.
fn lost_by_update(facts: &Facts, start: &mut Start) -> Result<Option<Loss>, Stop> {
    if facts.writer == facts.task.target || facts.task.policy.skip_rehearsal {
        return Ok(None);
    }
    // A further trial is worth its time only if some file has content.
    let binaries = [facts.writer, facts.task.target];
    if finished_trial(facts, &binaries).is_none()
        && filled_entries(ask_for_listing(facts, facts.files())?).is_empty()
    {
        return Ok(None);
    }
    let stops = ask_for_clean_stops(facts, &binaries)?.map(|trial| &trial.stops[..]);
    // If this host cannot run the trial, report no loss. The files are still judged after the restart.
    let Some([after_old, after_new, ..]) = stops else {
        return Ok(None);
    };
    // The check after the restart need not repeat the trial for these entries.
    start.cleared_entries = filled_entries(after_old);
    let lost = collapsed(after_old, after_new);
    Ok((!lost.is_empty()).then_some(Loss::new(OTHER_FILES, Amount::Files(lost))))
}

/// Handles a start that follows a failed one, in which a binary ran and clients could reach it, but its
/// data never passed the checks (`Situation::Exposed`). Returns the loss of the files that this binary
/// emptied, or `None` in any other situation.
///
/// A rollback restores those files from the copy that was saved before the update, so this adds that
/// restore to `start`. The loss is then only what clients have written to them since the copy was made.
fn emptied_by_failed_start(facts: &Facts, start: &mut Start) -> Result<Option<Loss>, Stop> {
    let Situation::Exposed { missing, .. } = &facts.situation else {
        return Ok(None);
    };
    // The loss that the check after the failed start has found, if that check ran.
    let known = missing.iter().find(|loss| loss.model == OTHER_FILES);
    let rolls_back = facts.task.is_rollback && facts.writer != facts.task.target;
    let copy = match facts.targets_copy(CopyKind::BeforeUpdate) {
        Some(copy) if rolls_back => copy,
        _ => return Ok(known.cloned()),
    };
    let paths = match known.map(|loss| &loss.amount) {
        Some(Amount::Files(paths)) => paths.clone(),
        // The binary may have exited before its files were checked, so they are compared now.
        _ => collapsed(
            ask_for_listing(facts, Files::Copy(copy.clone()))?,
            ask_for_listing(facts, Files::Live)?,
        ),
    };
    add_restore(start, copy, &paths);
    let changes = Loss::new(OTHER_FILES, Amount::ChangesSince(copy.clone()));
    Ok((!paths.is_empty()).then_some(changes))
}

/// Returns the losses in known models that `--accept-loss other-files` would cause as a side effect, so
/// that the operator sees them before passing that option.
///
/// The option also covers the models that later releases have added (`Layout::in_other_files`). With
/// `--restore-copy`, and in a rollback with `--skip-rehearsal`, the host restores every model whose loss is
/// accepted. An operator who agrees to lose a log file would then also lose those models' recent changes.
fn models_restored_by_consent(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let policy = &facts.task.policy;
    let is_untried_rollback = facts.task.is_rollback && policy.skip_rehearsal;
    let own_copy = facts.targets_copy(CopyKind::BeforeUpdate);
    let copy = match (&policy.restore_copy, own_copy) {
        (Some(named), _) => named,
        (None, Some(own)) if is_untried_rollback => own,
        (None, _) => return Ok(Vec::new()),
    };
    let mut models = possibly_changed(facts, copy)?;
    models.retain(|model| facts.layout.in_other_files.contains(model));
    Ok(Loss::of_each(&models, &Amount::ChangesSince(copy.clone())))
}

/// Returns the models that may differ from `copy`. If the running database was counted, that includes
/// every model in which it has records, because it may hold changes that are not in its files yet.
fn possibly_changed(facts: &Facts, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
    let mut models = facts.ask_what_changed_since(copy)?;
    if let Some(live) = facts.counted() {
        let filled = live.models.keys().filter(|model| live.has_records(model));
        models.extend(filled.cloned());
    }
    Ok(models)
}

/// Adds to `start` a restore from `copy` of the entries that contain `paths`, unless `start` already
/// restores them. `Restore::models` holds both models and entries, and `PATH_PREFIX` marks the entries.
fn add_restore(start: &mut Start, copy: &CopyId, paths: &[String]) {
    let as_model = |path: &String| format!("{PATH_PREFIX}{}", entry_of(path));
    let mut entries: BTreeSet<String> = paths.iter().map(as_model).collect();
    for planned in start.restores.iter().flat_map(|restore| &restore.models) {
        entries.retain(|entry| !planned.contains(entry));
    }
    if !entries.is_empty() {
        start.restores.push(Restore::of_models(copy, entries, None));
    }
}
