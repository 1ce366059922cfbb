//! Lets the decision about a node's data request facts that are expensive to gather.
//!
//! The decision is a pure function of `Facts`, so it cannot itself run a trial. It asks a `Question` through
//! an `ask_` method instead. That method looks in `Facts::answers`, which holds the results that the host
//! has gathered so far:
//!
//! | The answer | Result | What follows |
//! |---|---|---|
//! | Is there | `Ok` | The decision continues |
//! | Is missing | `Stop::Ask` | `procedure::questions` gathers it, and runs the whole decision again |
//! | Is an error | `Stop::Objection` | The start is refused |
//!
//! Neither a missing nor a failed answer can therefore be taken for evidence.
//!
//! If a trial cannot be run, the refusal is normally `Objection::NotRehearsed`. Its message may advise the
//! operator to pass `--skip-rehearsal`, which starts the binary without trials. If an earlier trial has
//! already suggested that the binary loses records, following that advice could lose them. The refusal is
//! then `Objection::Failed`, whose message has no such advice.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, Files, Objection, Read, Reading, Trial, TrialOutcome};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::facts::Facts;

/// A fact that the decision needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Question {
    Trial(Trial),
    /// The models whose live files differ from those in this copy.
    Changes(CopyId),
    /// A listing of the files that belong to no model, among the live files or in a copy.
    OtherFiles(Files),
    /// A second count of the live database.
    Recount,
    /// A count of the live database after it has next saved its data to disk. That save changes the files,
    /// so the host discards the answers to all other questions.
    AfterSave,
    /// A conversion of this model: the host exports it in a format that older binaries can read too.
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
        // If a trial finds too few records, the live database may simply not have saved them yet, so the
        // decision asks `Question::AfterSave`. An answer to that question therefore means that a loss is
        // suspected.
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

    /// Asks for a second trial, which checks a suspected loss in `model`. A loss is already suspected, so a
    /// failure is always `Objection::Failed`.
    pub(crate) fn ask_for_confirming_trial(
        &self,
        binaries: &[Digest],
        model: &str,
    ) -> Result<&TrialOutcome, Stop> {
        let mut trial = Trial::new(&self.files(), binaries);
        // Answers are looked up by trial, so an identical trial would only return the first outcome.
        // Asking for a hash of the model's content makes this trial a different one.
        trial.digests.insert(model.to_owned());
        match self.answers.trials.get(&trial) {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(why)) => Err(Objection::Failed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Trial(trial))),
        }
    }

    /// Asks for the models whose current files may differ from those in `copy`. The *current files*, which
    /// `self.files()` returns, are those on which the binary will start. They are normally the live files.
    /// After a failed update, they can be a saved copy that the host will restore first.
    pub(crate) fn ask_what_changed_since(&self, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
        match &self.files() {
            Files::Copy(current) if current == copy => Ok(BTreeSet::new()),
            // The host cannot compare two copies. Assume that everything differs: each model that can be
            // restored, and the files that belong to no model.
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

    /// Asks for a second count of the live database. The decision asks for it only if it suspects a loss,
    /// so a failed count is `Objection::Failed`.
    pub(crate) fn ask_for_recount(&self) -> Result<&Reading, Stop> {
        match &self.answers.recount {
            Some(Ok(reading)) => Ok(reading),
            Some(Err(why)) => Err(Objection::Failed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Recount)),
        }
    }

    /// Whether a finished trial of the current files suggests a loss that the operator has not accepted. If
    /// so, the caller's refusal must not advise `--skip-rehearsal`.
    pub(crate) fn has_seen_shortfall(&self) -> bool {
        self.answers.trials.iter().any(|(trial, outcome)| {
            trial.files == self.files() && outcome.as_ref().is_ok_and(|it| self.shows_shortfall(it))
        })
    }

    /// Whether any binary in the trial shows a loss that the operator has not accepted. There are two signs
    /// of a loss:
    ///
    /// - The binary cannot read data that was readable in the last count that passed the data checks.
    /// - The binary counts fewer records than the live database. If the live database was not counted, the
    ///   count of the trial's first binary takes its place.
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
