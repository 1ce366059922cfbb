//! Finds which of the *other files* would lose data if the host started a given binary. These are the
//! files in the data directory that belong to no *model* (kind of data) whose records the host can count.
//! An example is a write-ahead log (a *log*) that a later release has introduced.
//!
//! This is one part of the data decision, which plans a `Start`: what to restore from a saved copy of the
//! data directory before the binary runs. The decision runs first as a *rehearsal* while the node still
//! serves, again after the drain, and once more after the database has stopped.
//!
//! `evidence::file_risks` holds the rules. This module gathers their input, and reports each loss under
//! the name `other-files`, as if that were a model. Restoring a file discards its newer content, so a
//! restore is reported as a loss too. The operator must accept every loss with `--accept-loss`.
//!
//! | Term | Meaning |
//! |---|---|
//! | Target | The binary to start. In a rollback, it is the old binary |
//! | Writer | The binary that wrote the current files |
//! | Listing | The paths of the other files, each with a summary of its content |
//! | Trial | A run of binaries, one after another, on a scratch copy. Its `stops` hold a listing after each has exited |
//! | The target's own copy | In a rollback, the copy that was saved just before the target was updated |
//! | Entry | A file or directory at the top of the data directory. A restore replaces whole entries |
//! | Cleared entry | An entry that a trial of this writer and target has checked, so that later checks can skip the trial |
//!
//! This code performs no I/O. An `ask_` function returns a fact from `facts.answers`. If the fact is
//! missing, it returns `Stop::Ask`, which ends the decision early. The host then gathers the fact, and
//! runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, CopyKind, DataError, Files, Loss, Objection, OtherFiles, PATH_PREFIX, Restore,
    Start, Storage, Trial, TrialOutcome, entry_of, has_wal_name, merge,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::proposal::uncounted_changes;
use crate::data::evidence::{
    Facts, Live, Question, Risk, Rollback, Situation, Stop, collapsed, filled_entries,
};

/// Stands for the listing of a copy that does not exist.
static NO_FILES: OtherFiles = OtherFiles::new();

/// Returns what the planned `start` would lose of the other files. Also adds to `start` the restores of
/// files that cannot stay as they are, and sets its `cleared_entries`.
pub(crate) fn losses(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    // The restore of a `--back-up-data` copy replaces every file, and lists its own losses.
    if facts.layout.storage != Storage::Directory || start.restores_backup {
        return Ok(Vec::new());
    }
    let binaries = [facts.writer, facts.task.target];
    start.cleared_entries = facts.file_history.cleared(binaries);
    let already_lost = emptied_by_failed_start(facts, start)?;
    // `survivors` is a result that only a rehearsal records. Its content does not matter here.
    let was_rehearsed = facts.survivors().is_some();
    let newly_lost = if was_rehearsed && facts.live != Live::Stopped {
        // The drained database still runs, and the rehearsal has already judged its files. Wait for the
        // check after the database has stopped, which shows more than another trial would.
        Vec::new()
    } else if facts.task.is_rollback || facts.task.policy.restore_copy.is_some() {
        lost_by_rollback(facts, start)?
    } else {
        Vec::from_iter(lost_by_update(facts, start)?)
    };
    let mut losses = merge(Vec::from_iter(already_lost), newly_lost);
    if !losses.is_empty() {
        losses.extend(models_restored_by_consent(facts)?);
    }
    Ok(losses)
}

/// Handles a start that follows a failed one, in which a binary ran and clients could reach it, but its
/// data never passed the checks (`Situation::Exposed`). Returns the loss of the files that this binary
/// emptied, or `None` in any other situation.
///
/// A rollback restores those files from the target's own copy, so this adds that restore to `start`. The
/// loss is then only what clients have written to them since the copy was made.
fn emptied_by_failed_start(facts: &Facts, start: &mut Start) -> Result<Option<Loss>, Stop> {
    let Situation::Exposed { missing, .. } = &facts.situation else {
        return Ok(None);
    };
    let known = missing.iter().find(|loss| loss.model == OTHER_FILES);
    let rolls_back = facts.task.is_rollback && facts.writer != facts.task.target;
    let own_copy = facts.targets_copy(CopyKind::BeforeUpdate);
    let Some(copy) = own_copy.filter(|_| rolls_back) else {
        return Ok(known.cloned());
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
/// The option also covers the models in `Layout::in_other_files`, because a host that does not know those
/// models treats their files as other files. With `--restore-copy`, and in a rollback with
/// `--skip-rehearsal`, the host restores every model whose loss is accepted. That discards the changes to
/// those models since the copy.
fn models_restored_by_consent(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let policy = &facts.task.policy;
    let own_copy = facts
        .targets_copy(CopyKind::BeforeUpdate)
        .filter(|_| facts.task.is_rollback && policy.skip_rehearsal);
    let Some(copy) = policy.restore_copy.as_ref().or(own_copy) else {
        return Ok(Vec::new());
    };
    let models = &possibly_changed(facts, copy)? & &facts.layout.in_other_files;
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

/// Returns what a rollback or a `--restore-copy` loses, and adds to `start` the restore of the files
/// that cannot stay as they are.
fn lost_by_rollback(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    let Some(rollback) = gather_listings(facts, start)? else {
        return Ok(Vec::new());
    };
    let risks = rollback.risks();
    if risks.is_empty() {
        start.cleared_entries = rollback.safe_entries();
        return Ok(Vec::new());
    }
    let paths_with = |kinds: &[Risk]| -> Vec<String> {
        let paths = risks.keys().filter(|path| kinds.contains(&risks[*path]));
        paths.cloned().collect()
    };
    // There are three kinds of risk:
    // - `Unreadable`: the target cannot use the file as it is, so it is restored.
    // - `Mismatched`: the file is a log that is newer than the models which `start` restores, so it is
    //   restored with them.
    // - `Hidden`: the target ignores the file. It stays, but its data is unavailable.
    let to_restore = paths_with(&[Risk::Unreadable, Risk::Mismatched]);
    // The loss names the files that the target will not read. If the writer has renamed a file, `risks`
    // has both paths, so drop the one that no longer exists.
    let mut unread = paths_with(&[Risk::Unreadable, Risk::Hidden]);
    unread.retain(|path| rollback.now.contains_key(path));

    let source = source_copy(facts, start);
    let mut losses = vec![discarded_changes(source.as_ref(), unread)];
    if let Some(copy) = &source {
        // If the restore brings back an old log, the database replays it at the start, and may overwrite
        // newer values. Report a loss for each model that the log can affect and that may have changed
        // since the copy. Restoring those models too would discard even more.
        if rollback.revives_log(&to_restore) {
            let logged = &facts.layout.restorable - &facts.layout.in_other_files;
            let overwritten = &possibly_changed(facts, copy)? & &logged;
            losses.extend(uncounted_changes(&overwritten));
        }
        // A running database's files may still change, so the restore is added only once it has stopped.
        if facts.live == Live::Stopped {
            add_restore(start, copy, &to_restore);
        }
    }
    Ok(losses)
}

/// Returns the copy from which other files are restored: the one from which `start` restores models, or
/// else the target's own.
fn source_copy(facts: &Facts, start: &Start) -> Option<CopyId> {
    let own = facts.targets_copy(CopyKind::BeforeUpdate);
    start.restored_copy().or(own).cloned()
}

/// Gathers the listings by which a rollback is judged. Returns `None` if no file is at stake, or if the
/// files can be judged only after the database has stopped.
fn gather_listings<'a>(facts: &'a Facts, start: &Start) -> Result<Option<Rollback<'a>>, Stop> {
    let changes_binary = facts.writer != facts.task.target;
    let restored = start.restored_copy();
    let awaits_stop = facts.live != Live::Stopped && facts.task.policy.skip_rehearsal;
    if awaits_stop || (restored.is_none() && !changes_binary) {
        return Ok(None);
    }
    let now = ask_for_listing(facts, facts.files())?;
    if restored.is_none() && filled_entries(now).is_empty() {
        return Ok(None);
    }
    let copy = match source_copy(facts, start) {
        Some(copy) => ask_for_listing(facts, Files::Copy(copy))?,
        None => &NO_FILES,
    };
    let rollback = Rollback {
        now,
        copy,
        baselines: facts.file_history.baselines_after(facts.task.target),
        after_writer: None,
        after_target: None,
        changes_binary,
        restores_models: restored.is_some(),
        target_reads_less: false,
    };
    // `suspects` are the files that differ from the copy. If all are in cleared entries, skip the slow
    // trials. A file that is named like a log is always checked again.
    let is_cleared =
        |path: &&str| start.cleared_entries.contains(entry_of(path)) && !has_wal_name(path);
    if rollback.suspects().iter().all(is_cleared) {
        return Ok(None);
    }
    match facts.live {
        Live::Stopped => add_separate_trials(facts, rollback).map(Some),
        Live::Counted(_) | Live::Uncounted { .. } => add_joint_trial(facts, rollback),
    }
}

/// Used once the database has stopped. Asks for one trial of the writer and one of the target. Adds to
/// `known` the listing after each trial, and whether the target counts fewer records than the writer.
///
/// Each binary gets a fresh scratch copy. On a shared one, the writer would apply and empty the log, so
/// the target would not be tested on the log that it will find at its real start.
fn add_separate_trials<'a>(
    facts: &'a Facts,
    mut known: Rollback<'a>,
) -> Result<Rollback<'a>, Stop> {
    let writer_trial = ask_for_clean_stops(facts, &[facts.writer])?;
    let target_trial = ask_for_clean_stops(facts, &[facts.task.target])?;
    known.after_writer = writer_trial.and_then(|trial| trial.stops.first());
    known.after_target = target_trial.and_then(|trial| trial.stops.first());
    if let Some(Ok(writer)) = writer_trial.map(TrialOutcome::reading)
        && let Some(Ok(target)) = target_trial.map(TrialOutcome::reading)
    {
        let comparable =
            writer.only(|model| !writer.is_approximate(model) && facts.is_stored(model));
        known.target_reads_less = !comparable.losses(target).is_empty();
    }
    Ok(known)
}

/// Used while the database runs. Asks for a trial of the writer and then the target on one scratch copy,
/// and adds to `known` the listing after each. The live database may have unsaved data, so the files that
/// the writer leaves in the trial replace `known.now`. Returns `None` if the trial has no such listing.
fn add_joint_trial<'a>(
    facts: &'a Facts,
    mut known: Rollback<'a>,
) -> Result<Option<Rollback<'a>>, Stop> {
    let trial = ask_for_clean_stops(facts, &[facts.writer, facts.task.target])?;
    let Some([stopped, later @ ..]) = trial.map(|trial| &trial.stops[..]) else {
        return Ok(None);
    };
    known.now = stopped;
    known.after_writer = Some(stopped);
    known.after_target = later.first();
    Ok(Some(known))
}

/// Returns the loss of a rollback. It names the files that the target cannot read (`unread`). If there
/// are none, it names the copy `source`, because the changes since that copy are discarded.
fn discarded_changes(source: Option<&CopyId>, unread: Vec<String>) -> Loss {
    let amount = match source {
        Some(copy) if unread.is_empty() => Amount::ChangesSince(copy.clone()),
        _ => Amount::Changes {
            now: None,
            copy: None,
            unread,
        },
    };
    Loss::new(OTHER_FILES, amount)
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

fn ask_for_listing(facts: &Facts, files: Files) -> Result<&OtherFiles, Stop> {
    let listing = facts.answers.other_files.get(&files);
    listing.ok_or(Stop::Ask(Question::OtherFiles(files)))
}

/// Asks for a trial that starts and cleanly stops each binary. Returns `None` if this host cannot run
/// trials. Fails if the trial was interrupted, unless `--skip-rehearsal` is set.
fn ask_for_clean_stops<'a>(
    facts: &'a Facts,
    binaries: &[Digest],
) -> Result<Option<&'a TrialOutcome>, Stop> {
    if let Some(outcome) = finished_trial(facts, binaries) {
        return Ok(Some(outcome));
    }
    let trial = Trial::with_stops(&facts.files(), binaries);
    match facts.answers.trials.get(&trial) {
        None => Err(Stop::Ask(Question::Trial(trial))),
        // The trial was interrupted, so the start is refused with that error. Continuing without the
        // trial could ask the operator to accept a loss that a repeated trial would rule out.
        Some(Err(why @ DataError::Failed { .. })) if !facts.task.policy.skip_rehearsal => {
            Err(Objection::Failed(why.clone()).into())
        }
        Some(outcome) => Ok(outcome.as_ref().ok()),
    }
}

/// Returns an earlier trial of this decision that began with these binaries, and stopped each cleanly.
pub(crate) fn finished_trial<'a>(
    facts: &'a Facts,
    binaries: &[Digest],
) -> Option<&'a TrialOutcome> {
    facts.answers.trials.iter().find_map(|(trial, outcome)| {
        let is_same = trial.files == facts.files() && trial.binaries.starts_with(binaries);
        let outcome = outcome.as_ref().ok()?;
        (is_same && outcome.stops.len() >= binaries.len()).then_some(outcome)
    })
}
