//! Predicts, during the rehearsal of an update, what a later rollback would convert or lose.
//!
//! The rehearsal runs the new binary on a temporary copy of the data, and then the old binary on the
//! files that the new one has saved. Such a run is a *trial*. A binary's *reading* is its count of the
//! records in each *model* (a kind of data, such as `sql`) and each *item* (a table or collection). A
//! rollback would lose any record that only the new binary reads, unless the model can be converted to
//! the old format.
//!
//! The prediction only informs the operator. A real rollback gathers its own evidence.

use aegis_updates_model::data::{DataError, Finding, Loss, Read, Reading, Trial};

use super::facts::Facts;
use super::two_readings::shrunk_without_expiry;

pub(super) enum Forecast {
    /// The notes for the operator.
    Complete(Vec<Finding>),
    /// This module performs no I/O. The host must run this trial, store its outcome in
    /// `Facts::answers`, and call `rollback` again.
    NeedsTrial(Trial),
    /// The host could not run the trial that was requested.
    TrialFailed(DataError),
}

/// Predicts what a rollback would convert or lose, by comparing two readings of the same files: the new
/// binary's (`new`), and the old binary's afterwards (`old`). `old` is an error if the old binary did not
/// start. The findings also state how long the restart on the old binary took.
///
/// `before_update` is what the old binary read before the new one touched the files, if that is known.
pub(super) fn rollback(
    facts: &Facts,
    before_update: Option<&Reading>,
    new: &Reading,
    old: Read<'_>,
) -> Forecast {
    let Ok(old) = old else {
        // With an empty list, this finding reports that the old binary does not start.
        return Forecast::Complete(vec![Finding::RollbackWouldLose(Vec::new())]);
    };
    let mut unread_by_old = Vec::new();
    for loss in new.losses(old) {
        // The loss is certain if it affects an item whose records never expire.
        if !loss.all_items(|model, item| new.may_expire(model, item)) {
            unread_by_old.push(loss);
            continue;
        }
        // These records may simply have expired between the two readings. A second trial shows whether
        // the difference repeats. It runs the new binary (`task.target`), and then the old one
        // (`writer`, which wrote the live files).
        let trial = facts.confirming_trial(&[facts.task.target, facts.writer], &loss.model);
        let outcome = match facts.answers.trials.get(&trial) {
            None => return Forecast::NeedsTrial(trial),
            Some(Err(why)) => return Forecast::TrialFailed(why.clone()),
            Some(Ok(outcome)) => outcome,
        };
        if let [Ok(new_again), Ok(old_again)] = outcome.readings() {
            // `expected` holds the new binary's counts from the second trial, for the items in which the
            // old binary read fewer records in the first. It omits an item whose oldest record has
            // vanished between the trials, because expiry explains that item's difference. If the old
            // binary again reads fewer records than `expected`, the loss is real.
            let expected = shrunk_without_expiry(new, old, new_again);
            unread_by_old.extend(expected.loss(&loss.model, old_again));
        } else {
            // One of the binaries did not start again, so the first difference stands.
            unread_by_old.push(loss);
        }
    }
    let mut findings = describe_losses(facts, before_update, new, unread_by_old);
    if let Some(run) = &old.run {
        let took_ms = run.restart_ms;
        findings.push(Finding::RollbackRestart { took_ms });
    }
    Forecast::Complete(findings)
}

/// Turns the losses into findings: one for each model that a rollback would convert, and a single one
/// for all the other losses.
///
/// To convert a model, the new binary exports its records in a form that the old binary reads. The export
/// would omit any file that the new binary cannot read, so a model is convertible only if the new binary
/// reads all of its files. Files that were already unreadable in `before_update` are exempt.
fn describe_losses(
    facts: &Facts,
    before_update: Option<&Reading>,
    new: &Reading,
    unread_by_old: Vec<Loss>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut lost = Vec::new();
    for loss in unread_by_old {
        let can_convert = facts.layout.convertible.contains(&loss.model)
            && new.reads_all_files(&loss.model, before_update.unwrap_or(&Reading::default()));
        match can_convert {
            true => findings.push(Finding::RollbackConverts { model: loss.model }),
            false => lost.push(loss),
        }
    }
    if !lost.is_empty() {
        findings.push(Finding::RollbackWouldLose(lost));
    }
    findings
}
