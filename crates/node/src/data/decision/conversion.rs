//! Decides whether a model that the old binary cannot read can be converted for it.
//!
//! The binary that wrote the data exports it into a copy of its own, in a form that every version
//! reads. That copy is used only if the old binary reads the same IDs and values from it in a trial.

use std::collections::BTreeMap;

use aegis_updates_model::data::{
    Converted, CopyKind, DataError, Files, Loss, Reading, Restore, Trial, models_of,
};

use crate::data::evidence::{Facts, Question, Situation, Stop};

#[derive(Default)]
pub(super) struct Conversions {
    /// The restore that installs each converted model.
    pub proven: BTreeMap<String, Restore>,
    /// The models that another attempt may convert, unless `--accept-loss` names them.
    pub interrupted: Vec<(String, DataError)>,
}

impl Conversions {
    pub(crate) fn of(facts: &Facts, unreadable: &[Loss]) -> Result<Self, Stop> {
        let mut conversions = Self::default();
        for model in models_of(unreadable) {
            match convert(facts, &model)? {
                Outcome::Proven(restore) => {
                    conversions.proven.insert(model, *restore);
                }
                // The name is enough here, because `other-files` covers no convertible model.
                Outcome::Interrupted(why) if !facts.task.policy.accepts(&model) => {
                    conversions.interrupted.push((model, why));
                }
                Outcome::Interrupted(_) | Outcome::Impossible => {}
            }
        }
        Ok(conversions)
    }

    /// Returns the losses that no conversion prevents. The export comes from the live process, so
    /// it has the unsaved records too.
    pub(crate) fn remaining(&self, mut losses: Vec<Loss>) -> Vec<Loss> {
        losses.retain(|loss| !self.proven.contains_key(&loss.model));
        losses
    }
}

pub(super) enum Outcome {
    Proven(Box<Restore>),
    /// Another attempt may succeed.
    Interrupted(DataError),
    Impossible,
}

pub(super) fn convert(facts: &Facts, model: &str) -> Result<Outcome, Stop> {
    let (target, writer) = (facts.task.target, facts.writer);
    if !facts.layout.convertible.contains(model) || target == writer {
        return Ok(Outcome::Impossible);
    }
    let Converted { copy, reading } = match facts.answers.conversions.get(model) {
        None => return Err(Stop::Ask(Question::Convert(model.to_owned()))),
        Some(Ok(converted)) if is_complete(facts, model, &converted.reading)? => converted,
        Some(Err(why)) if why.is_interruption() => return Ok(Outcome::Interrupted(why.clone())),
        // The export is incomplete, or has failed for good.
        Some(_) => return Ok(Outcome::Impossible),
    };
    // If the writer had to be started for the export, it must show that a start changes nothing.
    let mut trial = Trial::new(&Files::Copy(copy.clone()), &[target]);
    if facts.counted().is_none() {
        trial.binaries.push(writer);
    }
    trial.digests.insert(model.to_owned());
    let [by_target, by_writer] = facts.trial(trial)?.readings();
    let equals_export = |read: &Reading| reading.has_same_records(model, read);
    let is_stable = facts.counted().is_some() || by_writer.is_ok_and(equals_export);
    if !is_stable || !by_target.is_ok_and(equals_export) {
        return Ok(Outcome::Impossible);
    }
    let expected = by_target.ok().cloned();
    let restore = Restore::of_models(copy, [model.to_owned()].into(), expected);
    Ok(Outcome::Proven(Box::new(restore)))
}

/// Whether the writer has exported all that the node should hold. A conversion would otherwise make
/// the writer's own loss permanent.
fn is_complete(facts: &Facts, model: &str, exported: &Reading) -> Result<bool, Stop> {
    let is_verified = match &facts.situation {
        Situation::Verified | Situation::Fenced { .. } => true,
        Situation::Exposed { missing, suspect } => {
            let earlier = facts.earlier.as_ref();
            missing.iter().all(|loss| loss.model != model)
                && !suspect.contains(model)
                && earlier.is_some_and(|it| it.loss(model, exported).is_none())
        }
    };
    // A writer that was started for the export may have dropped the model at that start, so an empty
    // export is trusted only from the live process.
    Ok(is_verified
        && (facts.counted().is_some() || exported.has_records(model))
        && reads_all_files(facts, model, facts.counted().unwrap_or(exported))?)
}

/// Whether the writer reads every file of the model, apart from those that were unreadable before
/// the roll. The conversion leaves those as they are.
fn reads_all_files(facts: &Facts, model: &str, writer: &Reading) -> Result<bool, Stop> {
    if writer.reads_all_files(model, &Reading::default()) {
        return Ok(true);
    }
    let Some(copy) = facts.targets_copy(CopyKind::BeforeUpdate) else {
        return Ok(false);
    };
    let before = facts.target_alone(&Files::Copy(copy.clone()))?;
    Ok(before.is_ok_and(|before| writer.reads_all_files(model, before)))
}
