//! Decides whether a model can be converted for an older binary that cannot read its files. A rollback or a
//! downgrade then keeps the model, instead of losing it or its latest changes.
//!
//! 1. The writer exports the model in a form that every version reads. The export is stored as a copy that
//!    holds only this model.
//! 2. The export must contain every record that the node should hold.
//! 3. The target runs on the export in a trial. If it reads the same IDs and values, the conversion is
//!    *proven*.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeMap;

use aegis_updates_model::data::{
    Converted, CopyKind, DataError, Files, Loss, Reading, Restore, Trial, models_of,
};

use crate::data::evidence::{Facts, Question, Situation, Stop};

/// The results of converting each model that the target cannot read.
#[derive(Default)]
pub(super) struct Conversions {
    /// The restore that installs each converted model.
    pub proven: BTreeMap<String, Restore>,
    /// The models whose export was interrupted, so that a retry may still convert them. A model is left out
    /// if the operator has accepted its loss.
    pub interrupted: Vec<(String, DataError)>,
}

impl Conversions {
    /// Tries to convert every model in `unreadable`.
    pub(crate) fn ask_for(facts: &Facts, unreadable: &[Loss]) -> Result<Self, Stop> {
        let mut conversions = Self::default();
        for model in models_of(unreadable) {
            match ask_to_convert(facts, &model)? {
                Outcome::Proven(restore) => {
                    conversions.proven.insert(model, *restore);
                }
                Outcome::Interrupted(why) if !facts.task.policy.accepts(&model) => {
                    conversions.interrupted.push((model, why));
                }
                Outcome::Interrupted(_) | Outcome::Impossible => {}
            }
        }
        Ok(conversions)
    }

    /// Removes the losses of the converted models from `losses`. That includes a loss of records that are
    /// not yet saved to files, because the export of a running database reads them from the process.
    pub(crate) fn remaining(&self, mut losses: Vec<Loss>) -> Vec<Loss> {
        losses.retain(|loss| !self.proven.contains_key(&loss.model));
        losses
    }
}

/// The result of converting one model.
pub(super) enum Outcome {
    /// This restore installs the export, which the target has read correctly.
    Proven(Box<Restore>),
    /// The export did not finish. Another attempt may succeed.
    Interrupted(DataError),
    /// The model has no export format, or its export failed, was incomplete or was not read correctly.
    Impossible,
}

/// Asks for the export of one model, and then for the trial that proves it.
pub(super) fn ask_to_convert(facts: &Facts, model: &str) -> Result<Outcome, Stop> {
    // Only some models have an export format, and a binary needs no conversion of its own files.
    if !facts.layout.convertible.contains(model) || facts.task.target == facts.writer {
        return Ok(Outcome::Impossible);
    }
    let export = match facts.answers.conversions.get(model) {
        None => return Err(Stop::Ask(Question::Convert(model.to_owned()))),
        Some(Err(why)) if why.is_interruption() => return Ok(Outcome::Interrupted(why.clone())),
        Some(Err(_)) => return Ok(Outcome::Impossible),
        Some(Ok(export)) => export,
    };
    if !is_complete(facts, model, &export.reading)? {
        return Ok(Outcome::Impossible);
    }
    ask_for_proof(facts, model, export)
}

/// Asks for the target's trial on the export, and compares its records with the exported ones.
fn ask_for_proof(facts: &Facts, model: &str, export: &Converted) -> Result<Outcome, Stop> {
    let mut trial = Trial::new(&Files::Copy(export.copy.clone()), &[facts.task.target]);
    trial.digests.insert(model.to_owned());
    // If no live database could be counted, the host made the export by starting the writer on a scratch
    // copy. A start can itself change records, so that export may not match the files. To detect such
    // changes, start the writer again after the target, and require it to read exactly what it exported.
    let is_from_live = facts.counted().is_some();
    if !is_from_live {
        trial.binaries.push(facts.writer);
    }
    let [by_target, by_writer] = facts.ask_for_trial(trial)?.readings();
    let equals_export = |read: &Reading| export.reading.has_same_records(model, read);
    let is_writer_stable = is_from_live || by_writer.is_ok_and(equals_export);
    if !is_writer_stable || !by_target.is_ok_and(equals_export) {
        return Ok(Outcome::Impossible);
    }
    let expected = by_target.ok().cloned();
    let restore = Restore::of_models(&export.copy, [model.to_owned()].into(), expected);
    Ok(Outcome::Proven(Box::new(restore)))
}

/// Whether the export contains all that the node should hold. The export replaces the model's files, so any
/// record that the writer has failed to read from them would be lost for good.
fn is_complete(facts: &Facts, model: &str, exported: &Reading) -> Result<bool, Stop> {
    // The writer is unverified and may have served clients, so a loss of records could be undetected. Its
    // export must have at least the counts of the last verified reading. Even that proves nothing if the
    // model is known to have lost records, because new records can make up the count.
    if let Situation::Exposed { missing, suspect } = &facts.situation {
        let was_lacking = missing.iter().any(|loss| loss.model == model) || suspect.contains(model);
        let verified = facts.earlier.as_ref();
        let has_verified_counts = verified.is_some_and(|it| it.loss(model, exported).is_none());
        if was_lacking || !has_verified_counts {
            return Ok(false);
        }
    }
    // A writer that was started for the export may have dropped the model at that start, so an empty
    // export is trusted only from the live process.
    if facts.counted().is_none() && !exported.has_records(model) {
        return Ok(false);
    }
    has_read_every_file(facts, model, facts.counted().unwrap_or(exported))
}

/// Whether the writer has read every file of the model, according to its reading `writer`.
///
/// An unread file is tolerated if the target cannot read it either in the copy from before the update. The
/// update did not make such a file unreadable, and the conversion leaves it as it is.
fn has_read_every_file(facts: &Facts, model: &str, writer: &Reading) -> Result<bool, Stop> {
    // `Reading::reads_all_files` tolerates the files that are also unread in its second argument. Try an
    // empty reading first, which tolerates none, because the target's reading costs a trial.
    if writer.reads_all_files(model, &Reading::default()) {
        return Ok(true);
    }
    let Some(copy) = facts.targets_copy(CopyKind::BeforeUpdate) else {
        return Ok(false);
    };
    let before = facts.ask_what_target_reads(&Files::Copy(copy.clone()))?;
    Ok(before.is_ok_and(|before| writer.reads_all_files(model, before)))
}
