//! Establishes, from trials, what starting the target binary would lose.
//!
//! Nothing here changes a file or permits a start. Trials run on scratch copies, and `decision`
//! requires consent for the losses. If a trial has not run yet, `?` returns `Stop::Ask`, and the
//! decision is repeated with the answer. If it cannot run, `?` returns `Stop::Objection`.
//!
//! | The target in its trial | Result of `gather` |
//! |---|---|
//! | Reports the wrong version | A hold |
//! | Fails to start | Its error, or a hold if the copy was torn by concurrent writes |
//! | Starts on an intact copy | The losses that `unreadable` finds |
//! | Starts on a torn copy, in the rollback of a drained node | A hold |
//! | Starts on a torn copy otherwise | The losses in the intact models, and a finding for each torn one |
//!
//! The target is the binary to start, and the writer is the one that wrote the files. Four checks ask
//! what is wrong with a reading, `after`, that was not wrong with a reference, `before`:
//!
//! | Term | Call | In `after` |
//! |---|---|---|
//! | Hidden records | `before.hidden_by(after)` | The binary lacks a model in which `before` counted records |
//! | Ignored files | `before.ignored_by(after)` | The binary lacks a model whose files have content |
//! | Unread files | `before.unread_by(after)` | The binary has the model, but gets no record from these files |
//! | Damage | `before.damaged_by(after)` | Files are unread, or a model is empty and no file confirms that |

pub(super) mod facts;
mod file_risks;
mod forecast;
pub mod outage;
mod questions;
pub mod replication;
mod restore_cost;
pub mod row_gaps;
mod situation;
mod trials;
mod unreadable;
mod unsaved;
mod without_trial;

pub(super) use self::facts::{Answers, Facts, Live, Stage};
pub(super) use self::file_risks::{Risk, Rollback, collapsed, filled_entries};
pub(super) use self::questions::{Question, Stop};
pub(super) use self::restore_cost::cost_of_restore;
pub(super) use self::situation::Situation;
use self::trials::{
    TargetTrial, compares_values, forecasts_rollback, target_trial, writer_then_target,
};
pub(super) use self::without_trial::{lost_with_process, unrehearsed};
use aegis_updates_model::data::{DataError, Finding, Loss, Objection, Read, Reading, models_of};
use aegis_updates_model::plans::version;

pub(super) struct Evidence<'a> {
    pub target: Read<'a>,
    pub shortfall: unreadable::Shortfall,
    pub findings: Vec<Finding>,
}

impl Evidence<'_> {
    /// Returns what the target read of the models that need no second trial after the drain.
    pub(crate) fn proven_readable(&self) -> Option<Reading> {
        let target = self
            .target
            .ok()
            .filter(|_| !self.shortfall.is_inconclusive)?;
        let unproven = &models_of(&self.shortfall.unreadable) | &self.shortfall.torn;
        Some(target.only(|model| !unproven.contains(model)))
    }
}

/// Tries the target on the files.
pub(super) fn gather(facts: &Facts) -> Result<Evidence<'_>, Stop> {
    let trial = target_trial(facts)?;
    let target = match (trial.target, trial.torn.first()) {
        (Ok(reading), _) => reading,
        (Err(_), Some(model)) => return Err(hold_for_torn(model)),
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
    if forecasts_rollback(facts) {
        findings.extend(forecast::rollback(facts, target, trial.rollback)?);
    }
    if compares_values(facts) {
        findings.extend(uncompared(&writer_then_target(facts)?));
    }
    // A torn file proves nothing. An update is checked again after its restart, when it can still be
    // undone, but a rollback would replace a healthy process.
    let (unreadable, torn) = (&mut shortfall.unreadable, &shortfall.torn);
    let is_last_check = facts.task.is_rollback && !facts.is_rehearsal();
    if is_last_check && let Some(model) = torn.first() {
        return Err(hold_for_torn(model));
    }
    unreadable.retain(|loss| !torn.contains(&loss.model));
    findings.extend(torn.iter().cloned().map(|model| Finding::Torn { model }));
    Ok(Evidence {
        target: Ok(target),
        shortfall,
        findings,
    })
}

fn hold_for_torn(model: &str) -> Stop {
    let model = model.to_owned();
    Objection::NotRehearsed(DataError::Torn { model }).into()
}

/// Returns what only the live process holds, for a rollback that needs no trial otherwise. Unchanged
/// files say nothing about those records. The rollback proceeds if the trial cannot run.
pub(super) fn only_unsaved(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    // Only a regular save tells a record that is never saved from one that is not saved yet. Waiting
    // for that save is left to the rehearsal, while the node still serves.
    let can_check = facts.layout.saves_regularly && facts.counted().is_some();
    if !can_check || !facts.is_rehearsal() || facts.task.policy.skip_rehearsal {
        return Ok(Vec::new());
    }
    match gather(facts) {
        Err(Stop::Objection(Objection::NotRehearsed(_))) => Ok(Vec::new()),
        evidence => Ok(evidence?.shortfall.unsaved),
    }
}

/// Compares versions as the check after the restart does. An unknown version is left to that check.
fn check_version(expected: Option<&str>, target: &Reading) -> Result<Option<Finding>, Stop> {
    let reported = target.run.as_ref().and_then(|run| run.version.clone());
    let Some((reported, expected)) = reported.zip(expected) else {
        return Ok(None);
    };
    if version::is_same(&reported, expected) {
        return Ok(Some(Finding::ReportsVersion(reported)));
    }
    let expected = expected.to_owned();
    Err(Objection::WrongVersion { reported, expected }.into())
}

/// Reports the values that the trial of both binaries could not compare.
fn uncompared(pair: &TargetTrial<'_>) -> Vec<Finding> {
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
