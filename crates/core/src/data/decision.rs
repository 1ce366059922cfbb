//! Decides what happens to a node's data before a binary starts: nothing, a restore, a conversion
//! or a refusal.
//!
//! Every path comes here: updates, restarts, retries, and rollbacks by an operator, by the leader
//! and by an isolated host. None may lose data unless `--accept-loss` names the model. An automatic
//! rollback accepts no loss, so it proceeds only if it keeps everything.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::OTHER_FILES;
use super::conversion::{Outcome, convert};
use super::copy::{CopyId, CopyKind};
use super::evidence::{self, Evidence, lost_with_process};
use super::facts::{Facts, Files, Live, Stop, Storage, Trial};
use super::other_files::{self, PATH_PREFIX};
use super::reading::{Amount, Loss, Reading, merge, models_of};
use super::reasons::{Action, Consent, Finding, Hold};
use super::situation::Situation;
use super::unknown::Unknown;
use crate::plans::data_policy::{DataPolicy, REPLICATED_WRITES};

/// Permission to start the target, and what must happen first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The restores to run, in order.
    pub restores: Vec<Restore>,
    /// The only restore is that of a `--back-up-data` copy, so the data is not compared afterwards.
    pub restores_whole_directory: bool,
    /// The models in memory that the target was seen to keep. `None` without a trial.
    pub survivors: Option<BTreeSet<String>>,
    /// What the target of a rollback read in its trial, without the models that it could not.
    #[serde(default)]
    pub readable: Option<Reading>,
    /// The entries that no model explains and that need no further trial.
    #[serde(skip)]
    pub cleared_entries: BTreeSet<String>,
    pub findings: Vec<Finding>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub copy: CopyId,
    /// `None` restores every file.
    pub models: Option<BTreeSet<String>>,
    /// What the target reads from the copy, if a trial has shown that.
    pub expected: Option<Reading>,
}

impl Start {
    /// Returns the copy to whose state single models return.
    pub(super) fn restored_copy(&self) -> Option<&CopyId> {
        let has_model = |restore: &&Restore| {
            restore
                .models
                .iter()
                .flatten()
                .any(|it| !it.starts_with(PATH_PREFIX))
        };
        let mut copies = self.restores.iter().filter(has_model).map(|it| &it.copy);
        copies.find(|copy| !copy.is_converted())
    }

    /// Returns the start that follows the restore of a `--back-up-data` copy.
    pub fn on_whole_copy(copy: &CopyId) -> Self {
        Self {
            restores: vec![Restore::everything(copy)],
            restores_whole_directory: true,
            ..Self::default()
        }
    }
}

impl Restore {
    pub fn everything(copy: &CopyId) -> Self {
        Self {
            copy: copy.clone(),
            models: None,
            expected: None,
        }
    }
}

/// Returns the permission to start, a fact that is still needed, or the reason to refuse.
pub fn decide(facts: &Facts) -> Result<Start, Stop> {
    match choose_start(facts) {
        // This refusal would advise skipping the check that has just seen a loss (R11).
        Err(Stop::Hold(Hold::NotRehearsed(why))) if facts.has_seen_shortfall() => {
            Err(Hold::Failed(why).into())
        }
        result => result,
    }
}

/// Confirms or refuses an earlier decision, now that the database has exited and saved everything.
pub(super) fn decide_after_stop(facts: &Facts, mut start: Start) -> Result<Start, Stop> {
    let losses = other_files::evidence::losses(facts, &mut start)?;
    require_consent(facts, start, losses)
}

fn choose_start(facts: &Facts) -> Result<Start, Stop> {
    let mut start = Start::default();
    if let Situation::Fenced { copy, .. } = &facts.situation {
        start.restores.push(Restore::everything(copy));
    }
    let whole_copy = facts.targets_copy(CopyKind::WholeDirectory);
    let mut losses = match (&facts.task.policy.restore_copy, whole_copy) {
        _ if facts.layout.storage != Storage::Directory => without_directory(facts)?,
        (Some(copy), _) => restore_chosen_copy(facts, copy, &mut start)?,
        (None, Some(copy)) if facts.task.is_rollback => restore_whole(facts, copy, &mut start)?,
        _ if facts.task.is_rollback => roll_back(facts, &mut start)?,
        _ => go_forward(facts, &mut start)?,
    };
    losses = merge(losses, other_files::evidence::losses(facts, &mut start)?);
    // What the export holds does not depend on the target reading it from the files.
    if facts.unexportable.is_some() {
        losses.retain(|loss| !facts.layout.in_memory.contains(&loss.model));
    }
    let unsaved = facts.counted().into_iter().flat_map(|live| &live.unsaved);
    let losses = merge(
        losses,
        unsaved.map(|it| Loss::new(it, Amount::Unsaved)).collect(),
    );
    let none = BTreeSet::new();
    let survivors = start.survivors.as_ref().or(facts.survivors());
    let losses = merge(losses, lost_with_process(facts, survivors.unwrap_or(&none)));
    require_consent(facts, start, losses)
}

/// Returns `start` if the policy accepts every loss.
fn require_consent(facts: &Facts, mut start: Start, losses: Vec<Loss>) -> Result<Start, Stop> {
    let policy = &facts.task.policy;
    let (accepted, refused): (Vec<_>, Vec<_>) = losses
        .into_iter()
        .partition(|loss| facts.accepts(&loss.model));
    if refused.is_empty() {
        let accepted = accepted.into_iter().map(Finding::Accepted);
        start.findings.extend(accepted);
        return Ok(start);
    }
    let action = match facts.layout.storage {
        _ if facts.task.is_rollback => Action::Rollback,
        Storage::Memory => Action::RestartInMemory,
        Storage::Directory | Storage::Unknown => Action::Restart,
    };
    let needs_export = facts.layout.storage != Storage::Memory
        && refused.iter().any(|loss| loss.amount == Amount::Uncounted);
    let login = match &facts.live {
        Live::Uncounted { why, .. } if needs_export && why.is_login() => Some(why.clone()),
        _ => None,
    };
    Err(Stop::Hold(Hold::WouldLose {
        action,
        login,
        consent: consent(policy, models_of(&refused)),
        losses: refused,
    }))
}

/// Returns the consent to lose `models` in addition to what the policy accepts.
pub(super) fn consent(policy: &DataPolicy, mut models: BTreeSet<String>) -> Consent {
    models.extend(policy.accept_loss.iter().cloned());
    Consent {
        models,
        is_automatic: policy.recovery,
    }
}

/// Handles a database whose files cannot be copied.
fn without_directory(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let policy = &facts.task.policy;
    if let Some(copy) = &policy.restore_copy {
        return Err(Hold::NoSuchCopy(copy.clone()).into());
    }
    match (&facts.live, facts.layout.storage) {
        // An unverified process has no data of its own.
        _ if facts.situation != Situation::Verified => Ok(Vec::new()),
        (Live::Stopped, _) => Ok(Vec::new()),
        (Live::Counted(live), Storage::Memory) => Ok(live.losses(&Reading::default())),
        (Live::Uncounted { .. }, Storage::Memory) => {
            let stored = &facts.layout.restorable - &facts.layout.in_other_files;
            let models = stored.union(&facts.layout.in_memory);
            let loss = |model: &String| Loss::new(model, Amount::Uncounted);
            Ok(models.map(loss).collect())
        }
        _ if policy.skip_rehearsal => Ok(Vec::new()),
        _ => {
            let why = "it needs `database.data_dir` in this host's configuration";
            Err(Hold::NotRehearsed(Unknown::unavailable(why)).into())
        }
    }
}

/// Returns the losses of an update or a restart.
fn go_forward(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    // A binary that has just lost data would do so again, and what the live files lack stays lost.
    let (repeated, was_converted) = match &facts.situation {
        Situation::Fenced {
            lost_by_target,
            was_converted,
            ..
        } if facts.is_rehearsal() => (lost_by_target.clone(), *was_converted),
        Situation::Fenced { was_converted, .. } => (Vec::new(), *was_converted),
        Situation::Verified | Situation::Exposed { .. } => (Vec::new(), false),
    };
    let missing = merge(facts.situation.missing(), repeated.clone());
    // After the drain, only records that have since appeared in memory need another trial.
    let is_rehearsed = facts.survivors().is_some_and(|survivors| {
        let mut in_memory = lost_with_process(facts, survivors).into_iter();
        in_memory.all(|loss| facts.task.policy.accepts(&loss.model))
    });
    if facts.task.policy.skip_rehearsal || is_rehearsed && missing.is_empty() && !was_converted {
        return Ok(missing);
    }
    let mut evidence = evidence::gather(facts)?;
    let reading = evidence.target.map_err(does_not_start)?;
    if was_converted
        && let Some((model, why)) = convert_unreadable(facts, &mut evidence, start)?.pop()
    {
        return Err(Hold::NotConverted { model, why }.into());
    }
    start.survivors = Some(survivors(facts, reading));
    start.findings.extend(evidence.findings);
    Ok(merge(
        merge(evidence.unsaved, evidence.unreadable),
        repeated,
    ))
}

/// Chooses the models that a rollback converts or restores, and returns its losses.
fn roll_back(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    let copy = facts.targets_copy(CopyKind::BeforeUpdate);
    let is_writer = facts.writer == facts.task.target;
    // Unchanged files say nothing about a model that is saved only later.
    let has_unsaved_model = facts.counted().is_some_and(|live| {
        live.states
            .iter()
            .any(|(model, state)| state.saves_late && live.has_records(model))
    });
    let gets_own_files = match (&facts.situation, copy) {
        (Situation::Verified, _) => is_writer && facts.live == Live::Stopped,
        (Situation::Fenced { .. }, _) if is_writer => true,
        _ if has_unsaved_model && !is_writer => false,
        (_, Some(copy)) => facts.changed_since(copy)?.is_empty(),
        (_, None) => false,
    };
    if gets_own_files {
        return evidence::only_unsaved(facts);
    }
    if facts.task.policy.skip_rehearsal {
        return Ok(roll_back_unrehearsed(facts, copy, start));
    }
    if let Some(conversions) = as_rehearsed(facts)? {
        start.restores.extend(conversions);
        return Ok(Vec::new());
    }
    let mut evidence = match evidence::gather(facts) {
        // This host can never run a trial, and its node does not serve. Starting the old binary
        // destroys nothing, because the files are saved first and the node is verified afterwards.
        Err(Stop::Hold(Hold::NotRehearsed(Unknown::Unavailable { .. })))
            if facts.task.policy.recovery
                && (facts.situation != Situation::Verified || facts.live == Live::Stopped) =>
        {
            return Ok(roll_back_unrehearsed(facts, copy, start));
        }
        evidence => evidence?,
    };
    start.findings.append(&mut evidence.findings);
    start.readable = evidence.target.ok().map(|reading| {
        let unreadable = models_of(&evidence.unreadable);
        let is_torn = |model: &str| {
            start.findings.contains(&Finding::Torn {
                model: model.to_owned(),
            })
        };
        reading.only(|model| !unreadable.contains(model) && !is_torn(model))
    });
    let interrupted = convert_unreadable(facts, &mut evidence, start)?;
    let unsaved = std::mem::take(&mut evidence.unsaved);
    let uncounted = written_without_route(facts, copy, evidence.target.ok())?;
    let unreadable = restore_unreadable(facts, copy, evidence, start)?;
    let losses = [unsaved, merge(unreadable, uncounted)].concat();
    // Consent is not requested for a loss that another attempt may avoid.
    let lost = models_of(&losses);
    match interrupted
        .into_iter()
        .find(|(model, _)| lost.contains(model))
    {
        Some((model, why)) => Err(Hold::NotConverted { model, why }.into()),
        None => Ok(losses),
    }
}

/// Returns the models that have been written since the copy, but that neither binary can count.
/// The route is then renamed or mistyped, and nothing shows that the target reads them (R13).
fn written_without_route(
    facts: &Facts,
    copy: Option<&CopyId>,
    target: Option<&Reading>,
) -> Result<Vec<Loss>, Stop> {
    let (Some(live), Some(copy), Some(target)) = (facts.counted(), copy, target) else {
        return Ok(Vec::new());
    };
    let mut losses = Vec::new();
    for model in live.uncounted() {
        if facts.writer != facts.task.target
            && target.lacks(&model)
            && target.uncounted().contains(&model)
            && facts.changed_since(copy)?.contains(&model)
        {
            losses.push(Loss::new(&model, Amount::Uncounted));
        }
    }
    Ok(losses)
}

/// Converts what the target cannot read, and removes that from the evidence. Returns the models
/// whose conversion was interrupted, unless their loss is accepted.
fn convert_unreadable(
    facts: &Facts,
    evidence: &mut Evidence<'_>,
    start: &mut Start,
) -> Result<Vec<(String, Unknown)>, Stop> {
    let mut interrupted = Vec::new();
    for model in models_of(&evidence.unreadable) {
        match convert(facts, &model)? {
            Outcome::Proven(restore) => {
                start.restores.push(*restore);
                // The export comes from the live process, so it has the unsaved records too.
                evidence.unsaved.retain(|loss| loss.model != model);
                evidence.unreadable.retain(|loss| loss.model != model);
            }
            Outcome::Interrupted(why) if !facts.task.policy.accepts(&model) => {
                interrupted.push((model, why))
            }
            Outcome::Interrupted(_) | Outcome::Impossible => {}
        }
    }
    Ok(interrupted)
}

/// Returns the conversions with which a rehearsed rollback keeps everything, so that the drained
/// node need not wait for the same trials again.
fn as_rehearsed(facts: &Facts) -> Result<Option<Vec<Restore>>, Stop> {
    let Some(models) = evidence::unrehearsed(facts) else {
        return Ok(None);
    };
    let mut conversions = Vec::new();
    for model in models {
        match convert(facts, model)? {
            Outcome::Proven(restore) => conversions.push(*restore),
            Outcome::Interrupted(_) | Outcome::Impossible => return Ok(None),
        }
    }
    Ok(Some(conversions))
}

/// Restores what the target cannot read from its own copy, and returns the losses.
fn restore_unreadable(
    facts: &Facts,
    copy: Option<&CopyId>,
    evidence: Evidence<'_>,
    start: &mut Start,
) -> Result<Vec<Loss>, Stop> {
    let (models, unrestorable) = match (evidence.target, copy) {
        (Err(detail), None) => return Err(does_not_start(detail).into()),
        // Any file that has changed may be the cause.
        (Err(_), Some(copy)) => (facts.changed_since(copy)?, Vec::new()),
        (Ok(reading), _) => {
            start.survivors = Some(survivors(facts, reading));
            let (restorable, others): (Vec<_>, Vec<_>) =
                evidence
                    .unreadable
                    .into_iter()
                    .partition(|Loss { model, .. }| {
                        // The files of a model that the target lacks stay in place for the next roll.
                        copy.is_some()
                            && facts.layout.restorable.contains(model)
                            && !reading.lacks(model)
                    });
            (models_of(&restorable), others)
        }
    };
    let Some(copy) = copy.filter(|_| !models.is_empty()) else {
        evidence.target.map_err(does_not_start)?;
        return Ok(unrestorable);
    };
    let cost = evidence::cost_of_restore(facts, copy, &models, evidence.target.ok())?;
    start.restores.push(Restore {
        copy: copy.clone(),
        models: Some(models),
        expected: Some(cost.restored.clone()),
    });
    Ok(merge(cost.losses, unrestorable))
}

/// Restores exactly the models that the operator named, and returns the losses.
fn roll_back_unrehearsed(facts: &Facts, copy: Option<&CopyId>, start: &mut Start) -> Vec<Loss> {
    let missing = facts.situation.missing();
    let models = accepted_restorable(facts);
    let Some(copy) = copy.filter(|_| !models.is_empty()) else {
        return missing;
    };
    let changes = uncounted_changes(&(&models & &facts.task.policy.accept_loss));
    start.restores.push(Restore {
        copy: copy.clone(),
        models: Some(models),
        expected: None,
    });
    merge(changes, missing)
}

/// Handles the rollback of `roll --back-up-data`. An operator who requests it has confirmed that
/// later writes are discarded.
fn restore_whole(facts: &Facts, copy: &CopyId, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    *start = Start::on_whole_copy(copy);
    if !facts.task.policy.recovery {
        return Ok(Vec::new());
    }
    Ok(uncounted_changes(&facts.changed_since(copy)?))
}

/// Handles `restart --restore-copy`, which restores the models that `--accept-loss` names.
fn restore_chosen_copy(facts: &Facts, copy: &CopyId, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    // A converted copy lacks every other model.
    if copy.is_converted() || !facts.copies.iter().any(|known| known.id == *copy) {
        return Err(Hold::NoSuchCopy(copy.clone()).into());
    }
    let models = accepted_restorable(facts);
    let mut restorable = facts.layout.restorable.clone();
    restorable.insert(OTHER_FILES.to_owned());
    if models.is_empty() {
        return Err(Hold::NothingToRestore { restorable }.into());
    }
    // The restart itself may need consent for a model that no copy restores.
    for model in facts.task.policy.accept_loss.difference(&models) {
        let mut readings = facts.counted().into_iter().chain(&facts.earlier);
        let is_known = model == REPLICATED_WRITES
            || facts.layout.in_memory.contains(model)
            || readings.any(|reading| reading.models.contains_key(model));
        if !is_known {
            let model = model.clone();
            return Err(Hold::NoSuchModel { model, restorable }.into());
        }
    }
    let mut expected = None;
    if !facts.task.policy.skip_rehearsal {
        let trial = Trial::new(&Files::Copy(copy.clone()), &[facts.task.target]);
        let reading = facts.trial(trial)?.step(0).map_err(does_not_start)?;
        let mut losses = reading.newly_unread(facts.counted().unwrap_or(&Reading::default()));
        losses.retain(|loss| models.contains(&loss.model));
        if !losses.is_empty() {
            let copy = copy.clone();
            return Err(Hold::UnreadableCopy { copy, losses }.into());
        }
        start.survivors = Some(survivors(facts, reading));
        expected = Some(reading.clone());
    }
    let loss = |model: &String| Loss::new(model, Amount::ChangesSince(copy.clone()));
    let named = models.intersection(&facts.task.policy.accept_loss);
    let changes = named.map(loss).collect();
    start.restores.push(Restore {
        copy: copy.clone(),
        models: Some(models),
        expected,
    });
    Ok(merge(changes, facts.situation.missing()))
}

fn accepted_restorable(facts: &Facts) -> BTreeSet<String> {
    let accepted = facts.task.policy.accepted(&facts.layout.in_other_files);
    let has_files =
        |model: &&String| facts.layout.restorable.contains(*model) || *model == OTHER_FILES;
    accepted.iter().filter(has_files).cloned().collect()
}

fn uncounted_changes(models: &BTreeSet<String>) -> Vec<Loss> {
    let (now, copy, unread) = (None, None, Vec::new());
    let amount = Amount::Changes { now, copy, unread };
    let loss = |model: &String| Loss::new(model, amount.clone());
    models.iter().map(loss).collect()
}

/// Returns the models in memory of which a new process found every kind of record. If the current
/// process has never unsealed a model, it is enough that the new one finds it sealed too.
fn survivors(facts: &Facts, reading: &Reading) -> BTreeSet<String> {
    let models = facts.layout.in_memory.iter();
    let survivors = models.filter(|model| {
        let is_sealed = |it: &Reading| it.sealed.contains(*model) && !it.has_records(model);
        if is_sealed(reading) && facts.counted().is_some_and(is_sealed) {
            return true;
        }
        let is_found = |item| reading.items(model).and_then(|it| it.get(item)) > Some(&0);
        let live = facts.counted().and_then(|live| live.items(model));
        let mut live = live.into_iter().flatten();
        reading.has_records(model) && live.all(|(item, count)| *count == 0 || is_found(item))
    });
    survivors.cloned().collect()
}

fn does_not_start(detail: &str) -> Hold {
    let detail = detail.to_owned();
    Hold::DoesNotStart { detail }
}
