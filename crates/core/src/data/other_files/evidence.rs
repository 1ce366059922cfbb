//! Applies `rule` in the decision before a start. It asks for a trial only if a file is at stake.
//!
//! Every restore that it adds comes with a loss, so none runs without consent.

use std::collections::BTreeSet;

use super::listing::has_log_name;
use super::rule::{Risk, Rollback, collapsed, filled_entries};
use super::{OtherFiles, PATH_PREFIX, entry_of};
use crate::base::digest::Digest;
use crate::data::OTHER_FILES;
use crate::data::copy::{CopyId, CopyKind};
use crate::data::decision::{Restore, Start};
use crate::data::facts::{Facts, Files, Live, Question, Stop, Storage, Trial, TrialOutcome};
use crate::data::reading::{Amount, Loss, merge};
use crate::data::reasons::Hold;
use crate::data::situation::Situation;
use crate::data::unknown::Unknown;

pub struct Judgement {
    pub losses: Vec<Loss>,
    /// The planned start, with the restores that the losses entail and the entries found safe.
    pub start: Start,
}

impl Judgement {
    fn new(start: Start, lost: Option<Amount>) -> Self {
        let losses = Vec::from_iter(lost.map(|amount| Loss::new(OTHER_FILES, amount)));
        Self { losses, start }
    }
}

/// Returns what `start` would lose of these files.
pub fn losses(facts: &Facts, start: &Start) -> Result<Judgement, Stop> {
    let mut start = start.clone();
    if facts.layout.storage != Storage::Directory || start.restores_backup {
        return Ok(Judgement::new(start, None));
    }
    let binaries = [facts.writer, facts.task.target];
    start.cleared_entries = facts.file_history.cleared(binaries);
    let missing = still_missing(facts, start)?;
    let Judgement { losses, start } = if facts.survivors().is_some() && facts.live != Live::Stopped
    {
        // The rehearsal has passed, and the live stop shows more than another trial would.
        Judgement::new(missing.start, None)
    } else if facts.task.is_rollback || facts.task.policy.restore_copy.is_some() {
        roll_back(facts, missing.start)?
    } else {
        go_forward(facts, missing.start)?
    };
    let mut losses = merge(missing.losses, losses);
    if !losses.is_empty() {
        losses.extend(cost_of_consent(facts)?);
    }
    Ok(Judgement { losses, start })
}

/// Returns a trial that has already run and cleanly stopped these binaries.
pub fn finished_trial<'a>(facts: &'a Facts, binaries: &[Digest]) -> Option<&'a TrialOutcome> {
    facts.answers.trials.iter().find_map(|(trial, outcome)| {
        let is_same = trial.files == facts.files() && trial.binaries.starts_with(binaries);
        let outcome = outcome.as_ref().ok()?;
        (is_same && outcome.stops.len() >= binaries.len()).then_some(outcome)
    })
}

/// Returns what an unverified binary has emptied. Clients may have written since, so even the restore
/// of those files needs consent.
fn still_missing(facts: &Facts, start: Start) -> Result<Judgement, Stop> {
    let Situation::Exposed { missing, .. } = &facts.situation else {
        return Ok(Judgement::new(start, None));
    };
    let known = missing.iter().find(|it| it.model == OTHER_FILES);
    let goes_back = facts.task.is_rollback && facts.writer != facts.task.target;
    let own_copy = facts.targets_copy(CopyKind::BeforeUpdate);
    let Some(copy) = own_copy.filter(|_| goes_back) else {
        return Ok(Judgement::new(start, known.map(|it| it.amount.clone())));
    };
    let paths = match known.map(|it| &it.amount) {
        Some(Amount::Files(paths)) => paths.clone(),
        // The binary may have exited before it was verified.
        _ => collapsed(
            list(facts, Files::Copy(copy.clone()))?,
            list(facts, Files::Live)?,
        ),
    };
    let start = with_restore(start, copy, paths.iter());
    let lost = (!paths.is_empty()).then(|| Amount::ChangesSince(copy.clone()));
    Ok(Judgement::new(start, lost))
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
    let amount = Amount::ChangesSince(copy.clone());
    possible_changes(facts, copy, &facts.layout.in_other_files, &amount)
}

/// Returns a loss of `amount` for each of `models` that may differ from the copy. A running process
/// can hold changes that its files lack, so every model in which it has records counts.
fn possible_changes(
    facts: &Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
    amount: &Amount,
) -> Result<Vec<Loss>, Stop> {
    let changed = facts.changed_since(copy)?;
    let models = models.iter().filter(|model| {
        changed.contains(*model) || facts.counted().is_some_and(|it| it.has_records(model))
    });
    Ok(models.map(|it| Loss::new(it, amount.clone())).collect())
}

/// Returns the files that the new release empties in its trial. An update restores nothing.
fn go_forward(facts: &Facts, mut start: Start) -> Result<Judgement, Stop> {
    let binaries = [facts.writer, facts.task.target];
    if facts.writer == facts.task.target
        || facts.task.policy.skip_rehearsal
        || finished_trial(facts, &binaries).is_none()
            && filled_entries(list(facts, facts.files())?).is_empty()
    {
        return Ok(Judgement::new(start, None));
    }
    // Without this trial, the files are still judged after the restart.
    let Some([old, new, ..]) = trial(facts, &binaries)?.map(|it| &it.stops[..]) else {
        return Ok(Judgement::new(start, None));
    };
    start.cleared_entries = filled_entries(old);
    let lost = collapsed(old, new);
    let amount = (!lost.is_empty()).then_some(Amount::Files(lost));
    Ok(Judgement::new(start, amount))
}

/// Returns the losses that `rule` finds in a rollback or a restore, and adds their restores.
fn roll_back(facts: &Facts, mut start: Start) -> Result<Judgement, Stop> {
    let (writer, target) = (facts.writer, facts.task.target);
    let restored = start.restored_copy().cloned();
    let is_running = facts.live != Live::Stopped;
    if restored.is_none() && writer == target || is_running && facts.task.policy.skip_rehearsal {
        return Ok(Judgement::new(start, None));
    }
    let now = list(facts, facts.files())?;
    if restored.is_none() && filled_entries(now).is_empty() {
        return Ok(Judgement::new(start, None));
    }
    let own_copy = facts.targets_copy(CopyKind::BeforeUpdate);
    let copy = restored.as_ref().or(own_copy);
    let none = OtherFiles::new();
    let mut rollback = Rollback {
        now,
        copy: copy.map_or(Ok(&none), |copy| list(facts, Files::Copy(copy.clone())))?,
        baselines: facts.file_history.baselines_after(target),
        after_writer: None,
        after_target: None,
        changes_binary: writer != target,
        restores_models: restored.is_some(),
        target_reads_less: false,
    };
    let is_cleared =
        |path: &&str| start.cleared_entries.contains(entry_of(path)) && !has_log_name(path);
    if rollback.suspects().iter().all(is_cleared) {
        return Ok(Judgement::new(start, None));
    }
    if is_running {
        // A running database's files prove nothing. They are judged again after its stop.
        let Some([stopped, later @ ..]) = trial(facts, &[writer, target])?.map(|it| &it.stops[..])
        else {
            return Ok(Judgement::new(start, None));
        };
        (rollback.now, rollback.after_writer, rollback.after_target) =
            (stopped, Some(stopped), later.first());
    } else {
        // Each runs alone, because the writer's start would apply a log that the target has to face.
        let trials = [trial(facts, &[writer])?, trial(facts, &[target])?];
        [rollback.after_writer, rollback.after_target] = trials.map(|it| it?.stops.first());
        if let [Some(all), Some(read)] = trials.map(|it| it?.step(0).ok()) {
            let is_comparable =
                |model: &str| !all.is_approximate(model) && !facts.layout.in_memory.contains(model);
            rollback.target_reads_less = !all.only(is_comparable).losses(read).is_empty();
        }
    }
    let risks = rollback.risks();
    if risks.is_empty() {
        start.cleared_entries = rollback.safe_entries();
        return Ok(Judgement::new(start, None));
    }
    let except = |kind| {
        let others = risks.iter().filter(move |(_, risk)| **risk != kind);
        others.map(|(path, _)| path)
    };
    let to_restore: Vec<&String> = except(Risk::Hidden).collect();
    // The files of a running database may still change, so the decision after its stop selects them.
    if let Some(copy) = copy.filter(|_| !is_running) {
        start = with_restore(start, copy, to_restore.iter().copied());
    }
    let unread: Vec<String> = except(Risk::Mismatched)
        .filter(|it| rollback.now.contains_key(*it))
        .cloned()
        .collect();
    let amount = match copy {
        Some(copy) if unread.is_empty() => Amount::ChangesSince(copy.clone()),
        _ => changes(unread),
    };
    let mut judgement = Judgement::new(start, Some(amount));
    if let Some(copy) = copy.filter(|_| rollback.revives_log(&to_restore)) {
        // The models stay in place, because the replay overwrites less than a restore would.
        let models = &facts.layout.restorable - &facts.layout.in_other_files;
        let overwritten = possible_changes(facts, copy, &models, &changes(Vec::new()))?;
        judgement.losses.extend(overwritten);
    }
    Ok(judgement)
}

/// Returns an unknown number of changes. `unread` lists the files that the target cannot read.
const fn changes(unread: Vec<String>) -> Amount {
    let (now, copy) = (None, None);
    Amount::Changes { now, copy, unread }
}

/// Adds the restore of the entries that contain `paths`.
fn with_restore<'a>(
    mut start: Start,
    copy: &CopyId,
    paths: impl Iterator<Item = &'a String>,
) -> Start {
    let mut entries: BTreeSet<String> = paths
        .map(|path| format!("{PATH_PREFIX}{}", entry_of(path)))
        .collect();
    for planned in start.restores.iter().flat_map(|it| &it.models) {
        entries.retain(|entry| !planned.contains(entry));
    }
    if !entries.is_empty() {
        start.restores.push(Restore {
            models: Some(entries),
            ..Restore::everything(copy)
        });
    }
    start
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
        Some(Err(why @ Unknown::Failed { .. })) if !facts.task.policy.skip_rehearsal => {
            Err(Hold::Failed(why.clone()).into())
        }
        Some(outcome) => Ok(outcome.as_ref().ok()),
    }
}
