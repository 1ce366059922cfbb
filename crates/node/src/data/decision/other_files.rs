//! Applies `file_risks` in the decision before a start. It asks for a trial only if a file is at stake.
//!
//! Every restore that it adds comes with a loss, so none runs without consent.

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

/// Returns what `start` would lose of these files. Adds to it the restores that the losses entail, and
/// the entries found safe.
pub(crate) fn losses(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    if facts.layout.storage != Storage::Directory || start.restores_backup {
        return Ok(Vec::new());
    }
    let binaries = [facts.writer, facts.task.target];
    start.cleared_entries = facts.file_history.cleared(binaries);
    let missing = still_missing(facts, start)?.map(|it| Loss::new(OTHER_FILES, it));
    let losses = if facts.survivors().is_some() && facts.live != Live::Stopped {
        // The rehearsal has passed, and the live stop shows more than another trial would.
        Vec::new()
    } else if facts.task.is_rollback || facts.task.policy.restore_copy.is_some() {
        roll_back(facts, start)?
    } else {
        Vec::from_iter(go_forward(facts, start)?)
    };
    let mut losses = merge(Vec::from_iter(missing), losses);
    if !losses.is_empty() {
        losses.extend(cost_of_consent(facts)?);
    }
    Ok(losses)
}

/// Returns a trial that has already run and cleanly stopped these binaries.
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

/// Returns what an unverified binary has emptied. Clients may have written since, so even the restore
/// of those files needs consent.
fn still_missing(facts: &Facts, start: &mut Start) -> Result<Option<Amount>, Stop> {
    let Situation::Exposed { missing, .. } = &facts.situation else {
        return Ok(None);
    };
    let known = missing.iter().find(|it| it.model == OTHER_FILES);
    let goes_back = facts.task.is_rollback && facts.writer != facts.task.target;
    let own_copy = facts.targets_copy(CopyKind::BeforeUpdate);
    let Some(copy) = own_copy.filter(|_| goes_back) else {
        return Ok(known.map(|it| it.amount.clone()));
    };
    let paths = match known.map(|it| &it.amount) {
        Some(Amount::Files(paths)) => paths.clone(),
        // The binary may have exited before it was verified.
        _ => collapsed(
            list(facts, Files::Copy(copy.clone()))?,
            list(facts, Files::Live)?,
        ),
    };
    add_restore(start, copy, &paths);
    Ok((!paths.is_empty()).then(|| Amount::ChangesSince(copy.clone())))
}

/// Returns the changes to further models that the consent would discard. With `--restore-copy` or
/// `--skip-rehearsal`, it also selects what is restored.
fn cost_of_consent(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let policy = &facts.task.policy;
    let own = facts
        .targets_copy(CopyKind::BeforeUpdate)
        .filter(|_| facts.task.is_rollback && policy.skip_rehearsal);
    let Some(copy) = policy.restore_copy.as_ref().or(own) else {
        return Ok(Vec::new());
    };
    let models = &possibly_changed(facts, copy)? & &facts.layout.in_other_files;
    Ok(Loss::of_each(&models, &Amount::ChangesSince(copy.clone())))
}

/// Returns the models that may differ from the copy. A running process can hold changes that its
/// files lack, so every model in which it has records counts.
fn possibly_changed(facts: &Facts, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
    let mut models = facts.changed_since(copy)?;
    if let Some(live) = facts.counted() {
        let filled = live.models.keys().filter(|model| live.has_records(model));
        models.extend(filled.cloned());
    }
    Ok(models)
}

/// Returns the files that the new release empties in its trial. An update restores nothing.
fn go_forward(facts: &Facts, start: &mut Start) -> Result<Option<Loss>, Stop> {
    let binaries = [facts.writer, facts.task.target];
    if facts.writer == facts.task.target
        || facts.task.policy.skip_rehearsal
        || finished_trial(facts, &binaries).is_none()
            && filled_entries(list(facts, facts.files())?).is_empty()
    {
        return Ok(None);
    }
    // Without this trial, the files are still judged after the restart.
    let Some([old, new, ..]) = trial(facts, &binaries)?.map(|it| &it.stops[..]) else {
        return Ok(None);
    };
    // These entries were rehearsed, which `check_after_start` relies on. A rollback does not take them
    // for its `safe_entries`, because `History` stores them with the writer and the target in order.
    start.cleared_entries = filled_entries(old);
    let lost = collapsed(old, new);
    Ok((!lost.is_empty()).then_some(Loss::new(OTHER_FILES, Amount::Files(lost))))
}

/// Returns the losses that `file_risks` finds in a rollback or a restore, and adds their restores.
fn roll_back(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    let Some(rollback) = gather(facts, start)? else {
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
    let to_restore = paths_with(&[Risk::Unreadable, Risk::Mismatched]);
    let mut unread = paths_with(&[Risk::Unreadable, Risk::Hidden]);
    unread.retain(|path| rollback.now.contains_key(path));

    let source = source_copy(facts, start);
    let mut losses = vec![discarded_changes(source.as_ref(), unread)];
    if let Some(copy) = &source {
        if rollback.revives_log(&to_restore) {
            // The models stay in place, because the replay overwrites less than a restore would.
            let logged = &facts.layout.restorable - &facts.layout.in_other_files;
            let overwritten = &possibly_changed(facts, copy)? & &logged;
            losses.extend(uncounted_changes(&overwritten));
        }
        // A running database's files may still change, so the decision after its stop selects them.
        if facts.live == Live::Stopped {
            add_restore(start, copy, &to_restore);
        }
    }
    Ok(losses)
}

/// Returns the copy that the files return to: the one of the restored models, or else the target's own.
fn source_copy(facts: &Facts, start: &Start) -> Option<CopyId> {
    let own = facts.targets_copy(CopyKind::BeforeUpdate);
    start.restored_copy().or(own).cloned()
}

/// Gathers the input of `file_risks`. Returns `None` if no file is at stake, or if only the decision after
/// the database's stop can tell.
fn gather<'a>(facts: &'a Facts, start: &Start) -> Result<Option<Rollback<'a>>, Stop> {
    let changes_binary = facts.writer != facts.task.target;
    let restored = start.restored_copy();
    let awaits_stop = facts.live != Live::Stopped && facts.task.policy.skip_rehearsal;
    if awaits_stop || (restored.is_none() && !changes_binary) {
        return Ok(None);
    }
    let now = list(facts, facts.files())?;
    if restored.is_none() && filled_entries(now).is_empty() {
        return Ok(None);
    }
    let source = source_copy(facts, start);
    let rollback = Rollback {
        now,
        copy: source.map_or(Ok(&NO_FILES), |copy| list(facts, Files::Copy(copy)))?,
        baselines: facts.file_history.baselines_after(facts.task.target),
        after_writer: None,
        after_target: None,
        changes_binary,
        restores_models: restored.is_some(),
        target_reads_less: false,
    };
    let is_cleared =
        |path: &&str| start.cleared_entries.contains(entry_of(path)) && !has_wal_name(path);
    if rollback.suspects().iter().all(is_cleared) {
        return Ok(None);
    }
    add_trials(facts, rollback)
}

/// Adds what each binary leaves of the files. Returns `None` if a running database has no trial.
fn add_trials<'a>(facts: &'a Facts, mut known: Rollback<'a>) -> Result<Option<Rollback<'a>>, Stop> {
    let (writer, target) = (facts.writer, facts.task.target);
    if facts.live == Live::Stopped {
        // Each runs alone, because the writer's start would apply a log that the target has to face.
        let (by_writer, by_target) = (trial(facts, &[writer])?, trial(facts, &[target])?);
        known.after_writer = by_writer.and_then(|it| it.stops.first());
        known.after_target = by_target.and_then(|it| it.stops.first());
        if let Some(Ok(all)) = by_writer.map(TrialOutcome::reading)
            && let Some(Ok(read)) = by_target.map(TrialOutcome::reading)
        {
            let is_comparable =
                |model: &str| !all.is_approximate(model) && !facts.layout.in_memory.contains(model);
            known.target_reads_less = !all.only(is_comparable).losses(read).is_empty();
        }
    } else {
        // A running database's files prove nothing, so the writer's stop in a trial stands in for them.
        let stops = trial(facts, &[writer, target])?.map(|it| &it.stops[..]);
        let Some([stopped, later @ ..]) = stops else {
            return Ok(None);
        };
        known.now = stopped;
        known.after_writer = Some(stopped);
        known.after_target = later.first();
    }
    Ok(Some(known))
}

/// Describes the loss by the files that the target cannot read, or else by the copy that replaces them.
fn discarded_changes(source: Option<&CopyId>, unread: Vec<String>) -> Loss {
    if let Some(copy) = source.filter(|_| unread.is_empty()) {
        return Loss::new(OTHER_FILES, Amount::ChangesSince(copy.clone()));
    }
    let (now, copy) = (None, None);
    Loss::new(OTHER_FILES, Amount::Changes { now, copy, unread })
}

/// Adds the restore of the entries that contain `paths`.
fn add_restore(start: &mut Start, copy: &CopyId, paths: &[String]) {
    let as_model = |path: &String| format!("{PATH_PREFIX}{}", entry_of(path));
    let mut entries: BTreeSet<String> = paths.iter().map(as_model).collect();
    for planned in start.restores.iter().flat_map(|it| &it.models) {
        entries.retain(|entry| !planned.contains(entry));
    }
    if !entries.is_empty() {
        start.restores.push(Restore::of_models(copy, entries, None));
    }
}

fn list(facts: &Facts, files: Files) -> Result<&OtherFiles, Stop> {
    let listing = facts.answers.other_files.get(&files);
    listing.ok_or(Stop::Ask(Question::OtherFiles(files)))
}

/// Returns a trial that stops each binary cleanly, or `None` if this host cannot run it.
fn trial<'a>(facts: &'a Facts, binaries: &[Digest]) -> Result<Option<&'a TrialOutcome>, Stop> {
    if let Some(outcome) = finished_trial(facts, binaries) {
        return Ok(Some(outcome));
    }
    let trial = Trial::with_stops(&facts.files(), binaries);
    match facts.answers.trials.get(&trial) {
        None => Err(Stop::Ask(Question::Trial(trial))),
        // Consent is not requested for a loss that another attempt may rule out.
        Some(Err(why @ DataError::Failed { .. })) if !facts.task.policy.skip_rehearsal => {
            Err(Objection::Failed(why.clone()).into())
        }
        Some(outcome) => Ok(outcome.as_ref().ok()),
    }
}
