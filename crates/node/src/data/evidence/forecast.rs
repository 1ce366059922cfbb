//! Predicts, during the rehearsal of an update, what a later rollback would convert or lose.
//!
//! A trial runs the new binary (the target), and then the old one (the writer) on the files that the new
//! one has saved. A rollback would lose any record that only the new binary reads, unless the model can be
//! converted to the old format.
//!
//! The prediction only informs the operator. A real rollback gathers its own evidence.

use aegis_updates_model::data::{Finding, Loss, Read, Reading};

use super::facts::Facts;
use super::questions::Stop;
use super::two_readings::shrunk_without_expiry;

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
) -> Result<Vec<Finding>, Stop> {
    let Ok(old) = old else {
        // With an empty list, this finding reports that the old binary does not start.
        return Ok(vec![Finding::RollbackWouldLose(Vec::new())]);
    };
    let mut unread_by_old = Vec::new();
    for loss in new.losses(old) {
        unread_by_old.extend(rule_out_expiry(facts, loss, new, old)?);
    }
    let mut findings = describe_losses(facts, before_update, new, unread_by_old);
    if let Some(run) = &old.run {
        let took_ms = run.restart_ms;
        findings.push(Finding::RollbackRestart { took_ms });
    }
    Ok(findings)
}

/// Returns the part of `loss` that is not explained by records that expired between the readings `new` and
/// `old`. If expiry is possible, it asks for a second trial, which shows whether the difference repeats.
///
/// For example, the new binary counts 100 points of a metric, and the old one 90. If both count 90 in the
/// second trial, ten points have expired. If they count 100 and 90 again, the old binary cannot read them.
fn rule_out_expiry(
    facts: &Facts,
    loss: Loss,
    new: &Reading,
    old: &Reading,
) -> Result<Option<Loss>, Stop> {
    if !loss.all_items(|model, item| new.may_expire(model, item)) {
        return Ok(Some(loss));
    }
    let new_then_old = [facts.task.target, facts.writer];
    let outcome = facts.ask_for_confirming_trial(&new_then_old, &loss.model)?;
    let [Ok(new_again), Ok(old_again)] = outcome.readings() else {
        // One of the binaries did not start again, so the first difference stands.
        return Ok(Some(loss));
    };
    // Compare only the items that the old binary fell short of at first, and whose oldest record is unchanged.
    let in_doubt = shrunk_without_expiry(new, old, new_again);
    Ok(in_doubt.loss(&loss.model, old_again))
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
        if can_convert {
            findings.push(Finding::RollbackConverts { model: loss.model });
        } else {
            lost.push(loss);
        }
    }
    if !lost.is_empty() {
        findings.push(Finding::RollbackWouldLose(lost));
    }
    findings
}
