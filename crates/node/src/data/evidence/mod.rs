//! Establishes what a start of another binary would lose. It changes no file and permits no start:
//! the `decision` module takes the losses, and requires the operator's consent for them.
//!
//! A model is *torn* if its files changed while they were copied for a trial. The trial then proves nothing
//! about it.
//!
//! `gather` is the entry point. It returns `Evidence`, or a refusal of the start (`Stop::Objection`):
//!
//! | The target in its trial | Result |
//! |---|---|
//! | Reports the wrong version | A refusal |
//! | Fails to start on an intact copy | `Evidence` that holds the error |
//! | Fails to start on a torn copy | A refusal, because the torn files may be the cause |
//! | Starts on an intact copy | `Evidence` of the data that the target cannot read |
//! | Starts on a torn copy, in the rollback of a drained node | A refusal |
//! | Starts on a torn copy otherwise | The losses in the intact models, and a finding for each torn one |
//!
//! This crate performs no I/O, so the host runs the trials, and passes their results in `Facts`. An `ask_`
//! function returns such a result. If the result is missing, the function returns `Stop::Ask`: the host then
//! runs that trial, and calls the whole decision again.

pub(super) mod backup;
mod damage;
pub(super) mod facts;
mod file_risks;
mod forecast;
pub mod level_tables;
pub mod missed_writes;
pub mod outage;
mod own_files;
mod questions;
mod renamed_tables;
pub mod replication;
mod restore_cost;
pub mod row_gaps;
mod situation;
mod trials;
mod two_readings;
mod unreadable;
mod unsaved;
mod without_trial;

use aegis_updates_model::data::{
    DataError, Finding, Loss, Objection, Read, Reading, merge, models_of,
};
use aegis_updates_model::plans::version;

pub(super) use self::facts::{Answers, Facts, Live, Stage};
pub(super) use self::file_risks::{Risk, Rollback, collapsed, filled_entries};
pub(super) use self::own_files::lost_at_next_start;
pub(super) use self::questions::{Question, Stop};
pub(super) use self::restore_cost::cost_of_restore;
pub(super) use self::situation::Situation;
use self::trials::{
    TargetTrial, ask_for_pair_trial, ask_for_target_trial, compares_values, forecasts_rollback,
};
pub(super) use self::without_trial::{lost_with_process, unrehearsed};

/// What the trials showed about a start of the target.
pub(super) struct Evidence<'a> {
    /// The target's reading, or why it did not start.
    pub target: Read<'a>,
    /// The data that the target did not read.
    pub shortfall: unreadable::Shortfall,
    /// Notes for the operator. They need no consent.
    pub findings: Vec<Finding>,
}

impl Evidence<'_> {
    /// Returns the target's record counts for the models that it could read completely. If the rehearsal
    /// proves this for a model, the model needs no second trial after the drain. Returns `None` if the target
    /// did not start, or if its reading could not be compared with the writer's.
    pub(crate) fn proven_readable(&self) -> Option<Reading> {
        if self.shortfall.is_inconclusive {
            return None;
        }
        let unproven = &models_of(&self.shortfall.unreadable) | &self.shortfall.torn;
        Some(self.target.ok()?.only(|model| !unproven.contains(model)))
    }
}

/// Asks for the target's trial, and returns what it shows. The findings also report the target's
/// version, what a later rollback would do, and which values could not be compared.
pub(super) fn gather(facts: &Facts) -> Result<Evidence<'_>, Stop> {
    let trial = ask_for_target_trial(facts)?;
    let target = match (trial.target, trial.torn.first()) {
        (Ok(reading), _) => reading,
        // The torn files may be why the target failed.
        (Err(_), Some(model)) => return Err(refuse_torn(model)),
        (Err(failure), None) => {
            return Ok(Evidence {
                target: Err(failure),
                shortfall: unreadable::Shortfall::default(),
                findings: Vec::new(),
            });
        }
    };
    let mut findings = Vec::from_iter(check_version(facts.task.version.as_deref(), target)?);
    let mut shortfall = unreadable::find(facts, target, trial.torn)?;
    // Equal counts can hide changed values. The *pair trial* runs the writer and then the target, and
    // compares hashes of their records.
    let pair = if compares_values(facts) {
        Some(ask_for_pair_trial(facts)?)
    } else {
        None
    };
    // The rehearsal of an update also predicts its rollback, by running the writer after the target.
    if forecasts_rollback(facts) {
        let writer = pair.as_ref().and_then(|pair| pair.writer);
        // The forecast needs the counts from before the update. Prefer those of the live database, and
        // otherwise use the writer's from the pair trial.
        let before_update = facts.counted().or(writer);
        let forecast = forecast::rollback(facts, before_update, target, trial.rollback)?;
        findings.extend(forecast);
        let lost_later = own_files::lost_at_second_start(facts, target, trial.rollback)?;
        shortfall.unreadable = merge(shortfall.unreadable, lost_later);
    }
    findings.extend(pair.iter().flat_map(uncompared_values));
    // A trial proves nothing about a torn model. An update may proceed anyway, because it is checked
    // again after its restart and can still be rolled back. A rollback has no such fallback, so it is
    // refused if a model is still torn in the check after the drain.
    let is_last_check = facts.task.is_rollback && !facts.is_rehearsal();
    if is_last_check && let Some(model) = shortfall.torn.first() {
        return Err(refuse_torn(model));
    }
    for model in shortfall.torn.clone() {
        shortfall.unreadable.retain(|loss| loss.model != model);
        findings.push(Finding::Torn { model });
    }
    Ok(Evidence {
        target: Ok(target),
        shortfall,
        findings,
    })
}

fn refuse_torn(model: &str) -> Stop {
    let model = model.to_owned();
    Objection::NotRehearsed(DataError::Torn { model }).into()
}

/// Returns the records that the running database holds but never saves to its files.
///
/// For a rollback whose target is known to read the files, the caller uses this instead of `gather`,
/// because the unsaved records are all that the restart can lose. If the trial cannot run, no loss is
/// returned, so the rollback proceeds.
pub(super) fn only_unsaved(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    // A record is known to be unsaved only if the live database counts it and a periodic save has omitted
    // it. The check therefore needs a live count, and a database that saves regularly. Waiting for a save
    // takes time, so only the rehearsal does it, while the node still serves.
    let can_check = facts.layout.saves_regularly && facts.counted().is_some();
    if !can_check || !facts.is_rehearsal() || facts.task.policy.skip_rehearsal {
        return Ok(Vec::new());
    }
    match gather(facts) {
        Ok(evidence) => Ok(evidence.shortfall.unsaved),
        Err(Stop::Objection(Objection::NotRehearsed(_))) => Ok(Vec::new()),
        Err(request_or_refusal) => Err(request_or_refusal),
    }
}

/// Refuses a target whose trial reported another version than the plan expects. If the versions match,
/// it returns a finding that says so. If either is unknown, the check after the restart decides.
fn check_version(expected: Option<&str>, target: &Reading) -> Result<Option<Finding>, Stop> {
    let reported = target.run.as_ref().and_then(|run| run.version.clone());
    let (Some(reported), Some(expected)) = (reported, expected) else {
        return Ok(None);
    };
    if version::is_same(&reported, expected) {
        return Ok(Some(Finding::ReportsVersion(reported)));
    }
    let expected = expected.to_owned();
    Err(Objection::WrongVersion { reported, expected }.into())
}

/// Returns findings for the values that the pair trial could not compare: all values if a binary did
/// not start, and otherwise those of the items whose records the writer refused to list.
fn uncompared_values(pair: &TargetTrial<'_>) -> Vec<Finding> {
    let (Some(writer), Ok(_)) = (pair.writer, pair.target) else {
        return vec![Finding::ValuesNotCompared];
    };
    let unlisted = writer.unlisted().into_iter();
    unlisted
        .map(|(model, items)| Finding::NotListed { model, items })
        .collect()
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::reading::TrialRun;

    use super::*;

    #[test]
    fn only_a_known_and_different_version_is_refused() {
        for (expected, reported, is_refused) in [
            (Some("1.2.0"), Some("1.2.1"), true),
            (Some("1.2.0"), Some("1.2.0-rc.1"), true),
            (Some("1.2.0+fips"), Some("v1.2"), false),
            (Some("1.2.0"), None, false),
            (None, Some("1.2.1"), false),
        ] {
            let run = TrialRun {
                refuses_login: false,
                version: reported.map(str::to_owned),
                restart_ms: 0,
            };
            let reading = Reading {
                run: Some(Box::new(run)),
                ..Reading::default()
            };
            assert_eq!(
                check_version(expected, &reading).is_err(),
                is_refused,
                "{reported:?}"
            );
        }
    }
}
