//! The facts that are expensive to gather, and how the pure decision asks for them.
//!
//! The decision looks such a fact up in `Answers`. A missing or failed answer stops it, so neither
//! can be taken for evidence.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, Files, Objection, Read, Reading, Trial, TrialOutcome};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::facts::Facts;

/// A fact that the decision needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Question {
    Trial(Trial),
    /// Which models' live files differ from those in this copy?
    Changes(CopyId),
    /// Which of these files does no model explain?
    OtherFiles(Files),
    /// What does the live database hold by now?
    Recount,
    /// What does it hold once it has saved again? This discards the answers to all other questions.
    AfterSave,
    /// What does the writer export of this model?
    Convert(String),
}

/// Why the decision is not a start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stop {
    /// `procedure` gathers the fact, and runs the decision again.
    Ask(Question),
    Objection(Objection),
}

impl From<Objection> for Stop {
    fn from(objection: Objection) -> Self {
        Self::Objection(objection)
    }
}

impl Facts {
    pub(crate) fn trial(&self, trial: Trial) -> Result<&TrialOutcome, Stop> {
        match self.answers.trials.get(&trial) {
            Some(Ok(outcome)) => Ok(outcome),
            // An earlier trial has shown a shortfall, so the refusal must not advise skipping trials.
            Some(Err(why)) if !self.answers.after_save.is_empty() => {
                Err(Objection::Failed(why.clone()).into())
            }
            Some(Err(why)) => Err(Objection::NotRehearsed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Trial(trial))),
        }
    }

    /// Returns what the target reads if it runs alone on these files.
    pub(crate) fn target_alone(&self, files: &Files) -> Result<Read<'_>, Stop> {
        let trial = Trial::new(files, &[self.task.target]);
        Ok(self.trial(trial)?.reading())
    }

    /// Returns a further trial after a shortfall in `model`. If it fails, the refusal does
    /// not advise skipping trials.
    pub(crate) fn confirming_trial(
        &self,
        binaries: &[Digest],
        model: &str,
    ) -> Result<&TrialOutcome, Stop> {
        // Naming the model also keeps the first trial from being taken as the answer.
        let mut trial = Trial::new(&self.files(), binaries);
        trial.digests.insert(model.to_owned());
        match self.trial(trial) {
            Err(Stop::Objection(Objection::NotRehearsed(why))) => {
                Err(Objection::Failed(why).into())
            }
            result => result,
        }
    }

    /// Whether a trial of the current files has read too little of a stored model, without consent.
    pub(crate) fn has_seen_shortfall(&self) -> bool {
        let trials = self.answers.trials.iter();
        let trials = trials.filter(|(trial, _)| trial.files == self.files());
        let mut outcomes = trials.flat_map(|(_, outcome)| outcome);
        outcomes.any(|outcome| self.shows_shortfall(outcome))
    }

    fn shows_shortfall(&self, outcome: &TrialOutcome) -> bool {
        let [first] = outcome.readings();
        let before = self.counted().or(first.ok());
        let mut losses = Vec::new();
        for read in outcome.steps.iter().flatten() {
            losses.extend(self.earlier.clone().unwrap_or_default().damaged_by(read));
            losses.extend(before.into_iter().flat_map(|it| it.losses(read)));
        }
        let excused = &outcome.torn | &self.layout.in_memory;
        let mut models = losses.iter().map(|loss| &loss.model);
        models.any(|model| !excused.contains(model) && !self.consent_covers(model))
    }

    /// Returns the models whose files may differ from those in `copy`.
    pub(crate) fn changed_since(&self, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
        match &self.files() {
            Files::Copy(current) if current == copy => Ok(BTreeSet::new()),
            // Two copies are never compared, so anything may differ.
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

    pub(crate) fn recount(&self) -> Result<&Reading, Stop> {
        match &self.answers.recount {
            Some(Ok(reading)) => Ok(reading),
            // Only a suspected loss leads here, so the refusal must not advise skipping the check.
            Some(Err(why)) => Err(Objection::Failed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Recount)),
        }
    }
}
