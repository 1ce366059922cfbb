//! Finds what a proposed start of the database would lose of the *other files*: those in the data
//! directory that belong to no *model* (kind of data) that the host can count. An example is a
//! write-ahead log (a *log*) that a later release has introduced.
//!
//! `evidence::file_risks` holds the rules. This module gathers their input, and turns their result into
//! losses of the pseudo model `other-files`. Every restore that it adds comes with such a loss, so none
//! runs without the operator's consent (`--accept-loss`).
//!
//! | Term | Meaning |
//! |---|---|
//! | Target, writer | The binary to start, and the one that wrote the current files |
//! | Listing | The paths of the other files, each with a summary of its content |
//! | Trial | A run of binaries on a scratch copy. Its `stops` hold a listing after each clean stop |
//! | Rehearsal | The first run of this decision, with its trials, while the node still serves |
//! | The target's own copy | The copy of the data directory from before the update that replaced the target |
//! | Entry | A file or directory at the top of the data directory. A restore replaces whole entries |
//! | Cleared entry | One that an earlier trial of the same two binaries has already judged |
//!
//! The decision runs again after the drain, and once more after the database has stopped.
//!
//! An `ask_` call returns a fact that the host has gathered, from `facts.answers`. If the fact is
//! missing, the call returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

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

/// Returns what `start` would lose of the other files. Adds to `start` the restores that those losses
/// entail, and the cleared entries.
pub(crate) fn losses(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    // The restore of a `--back-up-data` copy replaces every file, and lists its own losses.
    if facts.layout.storage != Storage::Directory || start.restores_backup {
        return Ok(Vec::new());
    }
    let binaries = [facts.writer, facts.task.target];
    start.cleared_entries = facts.file_history.cleared(binaries);
    let already_lost = emptied_by_failed_start(facts, start)?;
    // Only a rehearsal records `survivors` (the in-memory models that the target keeps), so its presence
    // shows that one has run.
    let was_rehearsed = facts.survivors().is_some();
    let newly_lost = if was_rehearsed && facts.live != Live::Stopped {
        // The rehearsal has judged the running database's files. The next useful check is the one after
        // the real stop, which shows more than another trial would.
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

/// Returns the loss in the files that an unverified binary has emptied in an earlier attempt of this
/// restart. It applies only if clients could reach that binary (`Situation::Exposed`).
///
/// For a rollback, this adds the restore of those files to `start`. The loss is then whatever clients
/// have written to them since the copy was made.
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

/// Returns the further losses that `--accept-loss other-files` would cause, so that the operator sees
/// them before giving that consent.
///
/// With `--restore-copy`, and in a rollback with `--skip-rehearsal`, the host restores every model whose
/// loss the operator accepts. Accepting `other-files` also accepts the models in
/// `Layout::in_other_files`, so their changes since the copy would be discarded too.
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

/// Returns the models that may differ from the copy. A running process can hold changes that its
/// files lack, so every model in which it has records counts.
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
    // `Unreadable` files are those that the target cannot use as they are, and `Mismatched` ones are logs
    // that do not fit the restored models. Both are restored. The target ignores `Hidden` files, which
    // stay.
    let to_restore = paths_with(&[Risk::Unreadable, Risk::Mismatched]);
    // The loss names the files that the target will not read. `risks` also lists the old path of a
    // renamed file, which is omitted because it no longer exists.
    let mut unread = paths_with(&[Risk::Unreadable, Risk::Hidden]);
    unread.retain(|path| rollback.now.contains_key(path));

    let source = source_copy(facts, start);
    let mut losses = vec![discarded_changes(source.as_ref(), unread)];
    if let Some(copy) = &source {
        // The next start replays a restored log over the current models, which can overwrite newer
        // values, so those models count as losses too. They are not restored with the log, because that
        // would discard even more.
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
    // Trials are slow, so they are skipped if every file that differs from the copy (`suspects`) is in a
    // cleared entry. A file that is named like a log never counts as cleared.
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

/// For a stopped database, tries the writer and the target on the files, and adds to `known` the listing
/// that each leaves, and whether the target counts fewer records. The trials are separate: in a joint
/// one, the writer would apply and empty a log that the target will find at the real start.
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

/// For a running database, tries the writer and then the target on one copy, and adds to `known` the
/// listing that each leaves. The database may not have saved or emptied its log yet, so the writer's stop
/// in the trial stands in for the real stop. Returns `None` if the trial did not get that far.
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

/// Adds the restore of the entries that contain `paths`, unless `start` already restores them. A restore
/// lists an entry among its models, marked with `PATH_PREFIX`.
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

/// Asks for a trial that starts and cleanly stops each binary. Returns `None` if this host cannot run it.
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
