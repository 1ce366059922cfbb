//! Proposes how to start the old binary (the target) in a rollback, keeping as much of the current data as
//! it can read.
//!
//! `copy` is the copy from before the update, so it holds the files as the target left them. Restoring a
//! model from it discards that model's changes since. A *conversion* loses nothing: it exports the model in
//! a form that the target reads. Records are *known to be missing* if a binary lacked them when it failed
//! the checks after its start.
//!
//! For example, the new release has written `sql` and `documents` in formats that the target cannot read. If
//! only `sql` can be converted, the proposal converts it, restores `documents` from `copy`, and lists the
//! changes to `documents` as its loss.
//!
//! `propose` takes the first of these cases that applies:
//!
//! | Case | What it restores | What is lost |
//! |---|---|---|
//! | The files are as the target left them | Nothing | Records that the running process has not saved |
//! | The operator passed `--skip-rehearsal` | The models in `--accept-loss`, from `copy` | Their changes since `copy`, and the records known to be missing |
//! | The node is drained, and the rehearsal's result still applies | Conversions of the models that the target is not known to read | Nothing |
//! | The rollback is automatic, the node does not serve, and the host cannot run trials | Nothing | The records known to be missing |
//! | Otherwise, a trial shows which models the target cannot read | A conversion of each such model if possible, or else its files from `copy` | The changes to the models restored from `copy`, unreadable records that `copy` cannot replace, and unsaved records |
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, CopyKind, DataError, Loss, Objection, Read, Reading, Restore, Start,
    does_not_start, merge, models_of,
};

use super::conversion::{Conversions, Outcome, ask_to_convert};
use super::named_models::{covered_restorable, explicitly_named};
use super::proposal::{Proposal, keep_files, survivors, uncounted_changes};
use crate::data::evidence::{self, Evidence, Facts, Live, Situation, Stop};

/// Returns the proposal for the first case in the table above that applies.
pub(super) fn propose(facts: &Facts) -> Result<Proposal, Stop> {
    let copy = facts.targets_copy(CopyKind::BeforeUpdate);
    if starts_on_own_files(facts, copy)? {
        return evidence::only_unsaved(facts).map(keep_files);
    }
    if facts.task.policy.skip_rehearsal {
        return Ok(without_trial(facts, copy));
    }
    if let Some(proposal) = as_rehearsed(facts)? {
        return Ok(proposal);
    }
    // The node does not serve if an unverified binary has run on its files, or if the database is
    // stopped.
    let is_out_of_service = facts.situation != Situation::Verified || facts.live == Live::Stopped;
    match evidence::gather(facts) {
        // This host can never run a trial, the rollback is automatic (`recovery`), and the node does not
        // serve. Starting the old binary without a trial destroys nothing, because the host copies the
        // files before the start and checks the data after it.
        Err(Stop::Objection(Objection::NotRehearsed(DataError::Unavailable { .. })))
            if facts.task.policy.recovery && is_out_of_service =>
        {
            Ok(without_trial(facts, copy))
        }
        Err(request_or_refusal) => Err(request_or_refusal),
        Ok(evidence) => after_trial(facts, copy, evidence),
    }
}

/// Whether the target starts on files that are as it left them, so that it can read them.
fn starts_on_own_files(facts: &Facts, copy: Option<&CopyId>) -> Result<bool, Stop> {
    let target_is_writer = facts.writer == facts.task.target;
    match facts.situation {
        // Only verified binaries have run. The process must also have stopped, because a running one may
        // hold records that its files lack.
        Situation::Verified => Ok(target_is_writer && facts.live == Live::Stopped),
        // An unverified binary has run, but clients were shut out. The host discards that binary's
        // changes before the start, by restoring the files that the target wrote.
        Situation::Fenced { .. } if target_is_writer => Ok(true),
        // An unverified binary has run, and either clients could reach it (`Exposed`) or the target is
        // not the writer. The files are then the target's own only if they still equal `copy`.
        Situation::Fenced { .. } | Situation::Exposed { .. } => match copy {
            None => Ok(false),
            // The running process is not the target, and will save further records in its own format when
            // it stops. Even if the files equal the copy now, they may not at the start.
            Some(_) if !target_is_writer && facts.counted().is_some_and(saves_at_stop) => Ok(false),
            Some(copy) => Ok(facts.ask_what_changed_since(copy)?.is_empty()),
        },
    }
}

/// Whether the process has records that may reach the files only when it stops.
fn saves_at_stop(live: &Reading) -> bool {
    let mut states = live.states.iter();
    states.any(|(model, state)| state.saves_late && live.has_records(model))
}

/// Proposes to restore exactly the models that `--accept-loss` covers. Without a trial, nothing else
/// shows which models the target cannot read.
fn without_trial(facts: &Facts, copy: Option<&CopyId>) -> Proposal {
    let missing = facts.situation.missing();
    let models = covered_restorable(facts);
    let copy = match copy {
        Some(copy) if !models.is_empty() => copy,
        _ => return keep_files(missing),
    };
    let changes = uncounted_changes(&explicitly_named(facts, &models));
    let mut start = Start::default();
    start.restores.push(Restore::of_models(copy, models, None));
    let losses = merge(changes, missing);
    Proposal { losses, start }
}

/// Reuses the rehearsal's result once the node is drained, so that the node need not wait for the same
/// trials again. Converts each model that the target is not known to read: either the target could not
/// read it in the rehearsal, or it has changed since so that the rehearsal no longer proves it readable.
/// Returns `None` if there was no usable rehearsal, or if such a model cannot be converted.
fn as_rehearsed(facts: &Facts) -> Result<Option<Proposal>, Stop> {
    let Some(models) = evidence::unrehearsed(facts) else {
        return Ok(None);
    };
    let mut proposal = keep_files(Vec::new());
    for model in models {
        match ask_to_convert(facts, model)? {
            Outcome::Proven(restore) => proposal.start.restores.push(*restore),
            Outcome::Interrupted(_) | Outcome::Impossible => return Ok(None),
        }
    }
    Ok(Some(proposal))
}

/// Proposes to convert what the target could not read in its trial, and to restore from `copy` what
/// cannot be converted. `evidence` is the trial's result. Its `shortfall` lists the records that the
/// target cannot read, and those that the running process has not saved.
fn after_trial(
    facts: &Facts,
    copy: Option<&CopyId>,
    evidence: Evidence<'_>,
) -> Result<Proposal, Stop> {
    // The models that the target read completely. `as_rehearsed` relies on them after the drain.
    let readable = evidence.proven_readable();
    let conversions = Conversions::ask_for(facts, &evidence.shortfall.unreadable)?;
    // A converted model loses nothing, so `remaining` drops its losses from both lists.
    let unsaved = conversions.remaining(evidence.shortfall.unsaved);
    let unreadable = conversions.remaining(evidence.shortfall.unreadable);
    let uncounted = changed_but_uncountable(facts, copy, evidence.target.ok())?;
    let (restore, lost) = restore_unreadable(facts, copy, evidence.target, unreadable)?;
    let losses = [unsaved, merge(lost, uncounted)].concat();
    // If a model would be lost only because its conversion was interrupted, another attempt may avoid the
    // loss. Refuse with that reason, instead of asking the operator to accept the loss.
    for (model, why) in conversions.interrupted {
        if losses.iter().any(|loss| loss.model == model) {
            return Err(Objection::NotConverted { model, why }.into());
        }
    }
    let start = Start {
        restores: conversions.proven.into_values().chain(restore).collect(),
        // The models that are held in memory, and that the target still had in the trial.
        survivors: evidence.target.ok().map(|it| survivors(facts, it)),
        readable,
        findings: evidence.findings,
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Returns a loss for each model whose files have changed since `copy`, but that neither the running
/// binary nor the target can count.
///
/// The host counts a model through an HTTP route. If that route was renamed or is misconfigured, nothing
/// shows that the target reads the new records, so they count as lost.
fn changed_but_uncountable(
    facts: &Facts,
    copy: Option<&CopyId>,
    target: Option<&Reading>,
) -> Result<Vec<Loss>, Stop> {
    let (Some(live), Some(copy), Some(target)) = (facts.counted(), copy, target) else {
        return Ok(Vec::new());
    };
    if facts.writer == facts.task.target {
        return Ok(Vec::new());
    }
    let mut losses = Vec::new();
    for model in live.uncounted() {
        let target_cannot_count = target.lacks(&model) && target.uncounted().contains(&model);
        if target_cannot_count && facts.ask_what_changed_since(copy)?.contains(&model) {
            losses.push(Loss::new(&model, Amount::Uncounted));
        }
    }
    Ok(losses)
}

/// Returns the restore from `copy` of the models that the target cannot read, or `None` if there is
/// nothing to restore. Also returns the losses: the changes that the restore discards, and the
/// `unreadable` records that no restore can make readable.
///
/// `target` is what the target read in its trial, or why it did not start.
fn restore_unreadable(
    facts: &Facts,
    copy: Option<&CopyId>,
    target: Read<'_>,
    unreadable: Vec<Loss>,
) -> Result<(Option<Restore>, Vec<Loss>), Stop> {
    let (to_restore, unrestorable) = match (target, copy) {
        // There is nothing to restore from.
        (_, None) => (BTreeSet::new(), unreadable),
        // The target did not start, and any file that has changed may be the cause.
        (Err(_), Some(copy)) => (facts.ask_what_changed_since(copy)?, Vec::new()),
        (Ok(reading), Some(_)) => {
            // A restore does not help with a model that the target does not have at all. Its files
            // stay in place for the next update.
            let can_restore = |it: &Loss| {
                facts.layout.restorable.contains(&it.model) && !reading.lacks(&it.model)
            };
            let (restorable, others): (Vec<_>, _) = unreadable.into_iter().partition(can_restore);
            (models_of(&restorable), others)
        }
    };
    if let Some(copy) = copy
        && !to_restore.is_empty()
    {
        let (target_on_copy, losses) =
            evidence::cost_of_restore(facts, copy, &to_restore, target.ok())?;
        let restore = Restore::of_models(copy, to_restore, Some(target_on_copy.clone()));
        return Ok((Some(restore), merge(losses, unrestorable)));
    }
    // The files stay as they are, so a target that failed on them would fail again.
    target.map_err(does_not_start)?;
    Ok((None, unrestorable))
}
