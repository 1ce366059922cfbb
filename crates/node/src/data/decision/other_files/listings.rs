//! Asks the host for *listings*: the paths of the files that belong to no known model, each with a summary
//! of its content. A listing shows the live files, a copy, or what a binary left at its clean stop in a
//! trial (`TrialOutcome::stops`).
//!
//! If the host has not gathered a listing yet, an `ask_` function returns `Stop::Ask`. The host then
//! gathers it, and runs the whole decision again.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, Files, Objection, OtherFiles, Trial, TrialOutcome};

use crate::data::evidence::{Facts, Question, Stop};

pub(super) fn ask_for_listing(facts: &Facts, files: Files) -> Result<&OtherFiles, Stop> {
    let listing = facts.answers.other_files.get(&files);
    listing.ok_or(Stop::Ask(Question::OtherFiles(files)))
}

/// Asks for a trial that starts and cleanly stops each binary. Returns `None` if this host cannot run
/// trials. Fails if the trial was interrupted, unless `--skip-rehearsal` is set.
pub(super) fn ask_for_clean_stops<'a>(
    facts: &'a Facts,
    binaries: &[Digest],
) -> Result<Option<&'a TrialOutcome>, Stop> {
    if let Some(outcome) = finished_trial(facts, binaries) {
        return Ok(Some(outcome));
    }
    let trial = Trial::with_stops(&facts.files(), binaries);
    match facts.answers.trials.get(&trial) {
        None => Err(Stop::Ask(Question::Trial(trial))),
        // The trial was interrupted, so the start is refused with that error. Continuing without the
        // trial could ask the operator to accept a loss that a repeated trial would rule out.
        Some(Err(why @ DataError::Failed { .. })) if !facts.task.policy.skip_rehearsal => {
            Err(Objection::Failed(why.clone()).into())
        }
        Some(outcome) => Ok(outcome.as_ref().ok()),
    }
}

/// Returns an earlier trial of this decision that began with these binaries, and stopped each cleanly.
pub(crate) fn finished_trial<'a>(
    facts: &'a Facts,
    binaries: &[Digest],
) -> Option<&'a TrialOutcome> {
    facts.answers.trials.iter().find_map(|(trial, outcome)| {
        let is_same = trial.files == facts.files() && trial.binaries.starts_with(binaries);
        let outcome = outcome.as_ref().ok()?;
        (is_same && outcome.stops.len() >= binaries.len()).then_some(outcome)
    })
}
