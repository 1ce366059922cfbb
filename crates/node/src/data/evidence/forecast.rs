//! Forecasts a rollback during the rehearsal of an update. The result only informs the operator:
//! a real rollback gathers its own evidence.

use aegis_updates_model::data::{Finding, Loss, Read, Reading};

use super::facts::Facts;
use super::questions::Stop;
use super::trials::{compares_values, writer_then_target};
use super::unreadable::shrunk_without_expiry;

/// Returns what a rollback would convert or lose, and how long its restart took.
pub(crate) fn rollback(facts: &Facts, new: &Reading, old: Read<'_>) -> Result<Vec<Finding>, Stop> {
    let Ok(old) = old else {
        return Ok(vec![Finding::RollbackWouldLose(Vec::new())]);
    };
    let losses = unread_by_old(facts, new, old)?;
    // A file that was already unread before the update does not prevent a conversion. Without a live
    // count, the writer's trial shows those files, if it ran anyway.
    let before = match facts.counted() {
        None if compares_values(facts) => writer_then_target(facts)?.writer,
        live => live,
    };
    let can_convert = |loss: &Loss| {
        facts.layout.convertible.contains(&loss.model)
            && new.reads_all_files(&loss.model, before.unwrap_or(&Reading::default()))
    };
    let (converted, lost): (Vec<_>, Vec<_>) = losses.into_iter().partition(can_convert);
    let as_finding = |loss: Loss| Finding::RollbackConverts { model: loss.model };
    let mut findings: Vec<Finding> = converted.into_iter().map(as_finding).collect();
    findings.extend((!lost.is_empty()).then_some(Finding::RollbackWouldLose(lost)));
    let restart_ms = old.run.as_ref().map(|run| run.restart_ms);
    findings.extend(restart_ms.map(|took_ms| Finding::RollbackRestart { took_ms }));
    Ok(findings)
}

fn unread_by_old(facts: &Facts, new: &Reading, old: &Reading) -> Result<Vec<Loss>, Stop> {
    let mut losses = Vec::new();
    for loss in new.losses(old) {
        // Records that expired between the two steps are gone before a second trial begins.
        if loss.all_items(|model, item| new.may_expire(model, item))
            && let again =
                facts.confirming_trial(&[facts.task.target, facts.writer], &loss.model)?
            && let [Ok(later), Ok(old_again)] = again.readings()
        {
            losses.extend(shrunk_without_expiry(new, old, later).loss(&loss.model, old_again));
        } else {
            losses.push(loss);
        }
    }
    Ok(losses)
}
