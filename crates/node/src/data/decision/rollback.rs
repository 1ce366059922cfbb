//! Proposes a rollback that keeps as much of the current data as the old binary can read.
//!
//! | Case, in order | Restores | Losses |
//! |---|---|---|
//! | The files are as the target left them | Nothing | What is not saved |
//! | `--skip-rehearsal` | The models in `--accept-loss` | Their changes, and what is missing |
//! | The rehearsal still applies | Its conversions | None |
//! | Automatic, the node is out, and the host has no trials | Nothing | What is missing |
//! | Otherwise, after a trial | Conversions, then what is still unreadable | The changes to the latter, and what no copy has |
//!
//! The target is the binary to start, and the writer is the one that wrote the files.
//! `copy` is always the copy of the target's own files from before the update. The caller refuses
//! a proposal with a loss that the operator has not accepted.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, CopyKind, DataError, Loss, Objection, Read, Reading, Restore, Start,
    does_not_start, merge, models_of,
};

use super::conversion::{Conversions, Outcome, convert};
use super::named_models::{covered_restorable, explicitly_named};
use super::proposal::{Proposal, keep_files, survivors, uncounted_changes};
use crate::data::evidence::{self, Evidence, Facts, Live, Situation, Stop};

pub(super) fn propose(facts: &Facts) -> Result<Proposal, Stop> {
    let copy = facts.targets_copy(CopyKind::BeforeUpdate);
    if gets_own_files(facts, copy)? {
        return evidence::only_unsaved(facts).map(keep_files);
    }
    if facts.task.policy.skip_rehearsal {
        return Ok(without_trial(facts, copy));
    }
    if let Some(proposal) = as_rehearsed(facts)? {
        return Ok(proposal);
    }
    let is_out = facts.situation != Situation::Verified || facts.live == Live::Stopped;
    match evidence::gather(facts) {
        // This host can never run a trial, and its node does not serve. Starting the old binary
        // destroys nothing, because the files are saved first and the node is verified afterwards.
        Err(Stop::Objection(Objection::NotRehearsed(DataError::Unavailable { .. })))
            if facts.task.policy.recovery && is_out =>
        {
            Ok(without_trial(facts, copy))
        }
        evidence => after_trial(facts, copy, evidence?),
    }
}

/// Whether the target starts on files that are as it left them, so that it can read them.
fn gets_own_files(facts: &Facts, copy: Option<&CopyId>) -> Result<bool, Stop> {
    let is_writer = facts.writer == facts.task.target;
    match facts.situation {
        // A running process has not left its files yet, and may hold records that they lack.
        Situation::Verified => Ok(is_writer && facts.live == Live::Stopped),
        // The start first restores the origin's copy, which the target wrote.
        Situation::Fenced { .. } if is_writer => Ok(true),
        // After any other unverified start, only the target's own copy can show that nothing changed.
        Situation::Fenced { .. } | Situation::Exposed { .. } => match copy {
            None => Ok(false),
            // Files that equal the copy now will not once the process stops: it then saves these
            // records in its own format. That is harmless only if it is the target itself.
            Some(_) if !is_writer && facts.counted().is_some_and(saves_at_stop) => Ok(false),
            Some(copy) => Ok(facts.changed_since(copy)?.is_empty()),
        },
    }
}

/// Whether the process has records that may reach the files only when it stops.
fn saves_at_stop(live: &Reading) -> bool {
    let mut states = live.states.iter();
    states.any(|(model, state)| state.saves_late && live.has_records(model))
}

/// Proposes to restore exactly the models that `--accept-loss` covers.
fn without_trial(facts: &Facts, copy: Option<&CopyId>) -> Proposal {
    let missing = facts.situation.missing();
    let models = covered_restorable(facts);
    let Some(copy) = copy.filter(|_| !models.is_empty()) else {
        return keep_files(missing);
    };
    let changes = uncounted_changes(&explicitly_named(facts, &models));
    let mut start = Start::default();
    start.restores.push(Restore::of_models(copy, models, None));
    let losses = merge(changes, missing);
    Proposal { losses, start }
}

/// Proposes the conversions with which a rehearsed rollback keeps everything, so that the drained
/// node need not wait for the same trials again.
fn as_rehearsed(facts: &Facts) -> Result<Option<Proposal>, Stop> {
    let Some(models) = evidence::unrehearsed(facts) else {
        return Ok(None);
    };
    let mut proposal = keep_files(Vec::new());
    for model in models {
        match convert(facts, model)? {
            Outcome::Proven(restore) => proposal.start.restores.push(*restore),
            Outcome::Interrupted(_) | Outcome::Impossible => return Ok(None),
        }
    }
    Ok(Some(proposal))
}

/// Proposes to convert what the target could not read in its trial, and to restore the rest of that.
fn after_trial(
    facts: &Facts,
    copy: Option<&CopyId>,
    evidence: Evidence<'_>,
) -> Result<Proposal, Stop> {
    let readable = evidence.proven_readable();
    let conversions = Conversions::of(facts, &evidence.shortfall.unreadable)?;
    let unsaved = conversions.remaining(evidence.shortfall.unsaved);
    let unreadable = conversions.remaining(evidence.shortfall.unreadable);
    let uncounted = written_without_route(facts, copy, evidence.target.ok())?;
    let (restore, lost) = restore_unreadable(facts, copy, evidence.target, unreadable)?;
    let losses = [unsaved, merge(lost, uncounted)].concat();
    // Consent is not requested for a loss that another attempt may avoid.
    for (model, why) in conversions.interrupted {
        if losses.iter().any(|loss| loss.model == model) {
            return Err(Objection::NotConverted { model, why }.into());
        }
    }
    let start = Start {
        restores: conversions.proven.into_values().chain(restore).collect(),
        survivors: evidence.target.ok().map(|it| survivors(facts, it)),
        readable,
        findings: evidence.findings,
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Returns the models that have been written since the copy, but that neither binary can count.
/// The route is then renamed or mistyped, and nothing shows that the target reads them.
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

/// Returns the restore of what the target cannot read, and the losses. `target` is what it read in
/// its trial, or why it did not start.
fn restore_unreadable(
    facts: &Facts,
    copy: Option<&CopyId>,
    target: Read<'_>,
    unreadable: Vec<Loss>,
) -> Result<(Option<Restore>, Vec<Loss>), Stop> {
    let (models, unrestorable) = match (target, copy) {
        // There is nothing to restore from.
        (Ok(_) | Err(_), None) => (BTreeSet::new(), unreadable),
        // Any file that has changed may be the cause.
        (Err(_), Some(copy)) => (facts.changed_since(copy)?, Vec::new()),
        (Ok(reading), Some(_)) => {
            // The files of a model that the target lacks stay in place for the next roll.
            let can_restore = |it: &Loss| {
                facts.layout.restorable.contains(&it.model) && !reading.lacks(&it.model)
            };
            let (restorable, others): (Vec<_>, _) = unreadable.into_iter().partition(can_restore);
            (models_of(&restorable), others)
        }
    };
    let Some(copy) = copy.filter(|_| !models.is_empty()) else {
        // The files stay as they are, so a target that failed on them would fail again.
        target.map_err(does_not_start)?;
        return Ok((None, unrestorable));
    };
    let (target_on_copy, losses) = evidence::cost_of_restore(facts, copy, &models, target.ok())?;
    let restore = Restore::of_models(copy, models, Some(target_on_copy.clone()));
    Ok((Some(restore), merge(losses, unrestorable)))
}
