//! Lets the decision about a node's data request facts that are expensive to gather.
//!
//! The decision determines whether a binary may start on the node's data. It is a pure function of
//! `Facts`, so it cannot itself run a *trial*: a start of database binaries on a scratch copy of the
//! data, which counts the records that each one reads. It asks a `Question` through an `ask_` method
//! instead. That method looks in `Facts::answers`, which holds the results that the host has gathered so
//! far:
//!
//! | The answer | Result | What follows |
//! |---|---|---|
//! | Is there | `Ok` | The decision continues |
//! | Is missing | `Stop::Ask` | `procedure::questions` gathers it, and runs the whole decision again |
//! | Is an error | `Stop::Objection` | The start is refused |
//!
//! Neither a missing nor a failed answer can therefore be taken for evidence.
//!
//! A failed trial has two possible refusals. The message of `Objection::NotRehearsed` may advise
//! `--skip-rehearsal`, which starts the binary without trials. Once a loss is suspected, that advice
//! would lose the data, so the refusal is `Objection::Failed` instead.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, Files, Objection, Read, Reading, Trial, TrialOutcome};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::facts::Facts;

/// A fact that the decision needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Question {
    Trial(Trial),
    /// The models (kinds of data) whose live files differ from those in this copy.
    Changes(CopyId),
    /// A listing of the files that belong to no model, among the live files or in a copy.
    OtherFiles(Files),
    /// A second count of the live database.
    Recount,
    /// A count of the live database after its next save. The save changes the files, so this
    /// discards the answers to all other questions.
    AfterSave,
    /// An export of this model, in a form that every version reads.
    Convert(String),
}

/// Why the decision has ended without permitting a start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The decision needs this fact, and must run again once the host has gathered it.
    Ask(Question),
    /// The start is refused.
    Objection(Objection),
}

impl From<Objection> for Stop {
    fn from(objection: Objection) -> Self {
        Self::Objection(objection)
    }
}

impl Facts {
    /// Asks for the outcome of `trial`.
    pub(crate) fn ask_for_trial(&self, trial: Trial) -> Result<&TrialOutcome, Stop> {
        // The decision asks `Question::AfterSave` only after a trial has found too few records, so an
        // answer to that question means that a loss is suspected.
        let suspects_loss = !self.answers.after_save.is_empty();
        match self.answers.trials.get(&trial) {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(why)) if suspects_loss => Err(Objection::Failed(why.clone()).into()),
            Some(Err(why)) => Err(Objection::NotRehearsed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Trial(trial))),
        }
    }

    /// Asks for a trial in which the target, the binary to start, runs alone on these files.
    pub(crate) fn ask_what_target_reads(&self, files: &Files) -> Result<Read<'_>, Stop> {
        let trial = Trial::new(files, &[self.task.target]);
        Ok(self.ask_for_trial(trial)?.reading())
    }

    /// Describes a second trial, which checks a suspected loss in `model`.
    pub(crate) fn confirming_trial(&self, binaries: &[Digest], model: &str) -> Trial {
        let mut trial = Trial::new(&self.files(), binaries);
        // Answers are looked up by trial, so an identical trial would only return the first outcome.
        // Asking for a hash of the model's content makes this trial a different one.
        trial.digests.insert(model.to_owned());
        trial
    }

    /// Asks for the outcome of `confirming_trial`. A loss is already suspected, so a failure is always
    /// `Objection::Failed`.
    pub(crate) fn ask_for_confirming_trial(
        &self,
        binaries: &[Digest],
        model: &str,
    ) -> Result<&TrialOutcome, Stop> {
        let trial = self.confirming_trial(binaries, model);
        match self.answers.trials.get(&trial) {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(why)) => Err(Objection::Failed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Trial(trial))),
        }
    }

    /// Asks for the models whose current files may differ from those in `copy`. The current files
    /// (`files`) are the live ones, or the copy that will replace them after a failed start.
    pub(crate) fn ask_what_changed_since(&self, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
        match &self.files() {
            Files::Copy(current) if current == copy => Ok(BTreeSet::new()),
            // The host cannot compare two copies, so every model may differ, and so may the files of no
            // model.
            Files::Copy(_) => {
                let mut all = self.layout.restorable.clone();
                all.insert(OTHER_FILES.to_owned());
                Ok(all)
            }
            Files::Live => {
                let changes = self.answers.changes.get(copy).cloned();
                changes.ok_or_else(|| Stop::Ask(Question::Changes(copy.clone())))
            }
        }
    }

    /// Asks for a second count of the live database, which only a suspected loss calls for.
    pub(crate) fn ask_for_recount(&self) -> Result<&Reading, Stop> {
        match &self.answers.recount {
            Some(Ok(reading)) => Ok(reading),
            Some(Err(why)) => Err(Objection::Failed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Recount)),
        }
    }

    /// Whether a finished trial of the current files suggests a loss that the operator has not
    /// accepted. A refusal must then not advise `--skip-rehearsal`.
    pub(crate) fn has_seen_shortfall(&self) -> bool {
        self.answers.trials.iter().any(|(trial, outcome)| {
            trial.files == self.files() && outcome.as_ref().is_ok_and(|it| self.shows_shortfall(it))
        })
    }

    /// Whether a binary of the trial found files that were damaged since the last verified count, or
    /// fewer records than the live database holds. Without a live count, the trial's first binary is the
    /// reference. Models whose loss the operator has accepted do not count.
    fn shows_shortfall(&self, outcome: &TrialOutcome) -> bool {
        let [first] = outcome.readings();
        let reference = self.counted().or(first.ok());
        let last_verified = self.earlier.clone().unwrap_or_default();
        let mut losses = Vec::new();
        for reading in outcome.steps.iter().flatten() {
            losses.extend(last_verified.damaged_by(reading));
            losses.extend(reference.iter().flat_map(|it| it.losses(reading)));
        }
        // A trial proves nothing about a model whose files changed while they were copied (`torn`), or
        // that exists only in the live process's memory.
        let excused = &outcome.torn | &self.layout.in_memory;
        let mut models = losses.iter().map(|loss| &loss.model);
        models.any(|model| !excused.contains(model) && !self.consent_covers(model))
    }
}
