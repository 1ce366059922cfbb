//! Proposes `restart --restore-copy`. It restores only the models that `--accept-loss` covers, so the
//! operator has accepted the loss of their later changes.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Objection, Reading, Restore, Start, does_not_start, merge,
};
use aegis_updates_model::plans::data_policy::{OTHER_FILES, REPLICATED_WRITES};

use super::proposal::{Proposal, survivors};
use crate::data::evidence::{Facts, Stop};

pub(super) fn propose(facts: &Facts, copy: &CopyId) -> Result<Proposal, Stop> {
    // A converted copy lacks every other model.
    if copy.is_converted() || !facts.copies.iter().any(|known| known.id == *copy) {
        return Err(Objection::NoSuchCopy(copy.clone()).into());
    }
    let models = covered_restorable(facts);
    check_names(facts, &models)?;
    let expected = match facts.task.policy.skip_rehearsal {
        true => None,
        false => Some(read_copy(facts, copy, &models)?),
    };
    let loss = |model: &String| Loss::new(model, Amount::ChangesSince(copy.clone()));
    let named = explicitly_named(facts, &models);
    let losses = merge(named.iter().map(loss).collect(), facts.situation.missing());
    let start = Start {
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
    // The restart itself may need consent for a model that no copy restores.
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

/// Returns what the target reads from the copy. Fails if it cannot read one of `models`.
fn read_copy(facts: &Facts, copy: &CopyId, models: &BTreeSet<String>) -> Result<Reading, Stop> {
    let reading = facts.target_alone(&Files::Copy(copy.clone()))?;
    let reading = reading.map_err(does_not_start)?;
    // A file that the live process does not read either is no reason to refuse. After its stop, its
    // last count shows that.
    let nothing = Reading::default();
    let live = facts.counted().or(facts.earlier.as_ref());
    let mut losses = live.unwrap_or(&nothing).unread_by(reading);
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

/// Returns the `restored` models that get a loss of their own. The rest are restored as part of
/// `other-files`, and its one loss stands for them, so the report uses the operator's own names.
pub(super) fn explicitly_named(facts: &Facts, restored: &BTreeSet<String>) -> BTreeSet<String> {
    restored & &facts.task.policy.accept_loss
}
