//! Finds the records that the running database holds, but that no binary reads from its files. Any
//! restart loses them, whichever binary follows.
//!
//! An item with more live records than both the target and the writer read in their trials is only a
//! *suspect*, because clients keep writing. It becomes a loss if the files still lack the records after the
//! database has saved again. For example, a table has 100 rows live and 90 in both trials. If it later has
//! 103 live, clients explain the difference. If it still has 100 live and 90 in the files after a save, a
//! restart would lose 10 rows.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, DataError, Loss, Objection, Reading};

use super::facts::Facts;
use super::questions::{Question, Stop};
use super::renamed_tables;
use super::situation::Situation;

/// How many saves to wait for if clients' activity could explain a suspect. If a client deletes a
/// record before a save and adds one after it, the counts look as if a record was never saved. That is
/// unlikely to happen at several saves in a row.
const SAVES_MAX: usize = 3;

/// Returns the records of the running database that neither the target nor the writer has found in the
/// files. `target` and `writer` are the counts from their trials.
///
/// It skips the `torn` models, whose files changed while they were copied for a trial.
pub(super) fn find(
    facts: &Facts,
    target: &Reading,
    writer: &Reading,
    torn: &BTreeSet<String>,
) -> Result<Vec<Loss>, Stop> {
    let Some(live) = facts.counted() else {
        return Ok(Vec::new());
    };
    let checked =
        live.only(|model| !torn.contains(model) && needs_check(facts, model, live, writer));
    // Aegis saves a renamed table under its old name, which a restart brings back. Counts can miss
    // that, so also find the tables that both trials have under another name.
    let mut renamed = renamed_tables::suspects(&checked, target);
    let renamed_for_writer = renamed_tables::suspects(&checked, writer);
    renamed.retain(|table| renamed_for_writer.contains(table));

    // Keep the items that have more records live than in both trials.
    let mut suspects = checked;
    suspects.retain(|model, item, count| count > target.count(model, item).unwrap_or(0));
    suspects.retain(|model, item, count| count > writer.count(model, item).unwrap_or(0));

    let has_no_suspects = suspects.models.is_empty() && renamed.is_empty();
    // A situation other than `Verified` means that an earlier restart has not passed its checks, so the
    // node is out of rotation. Confirming the suspects takes a wait for saves, which would prolong that
    // outage. No loss is reported then.
    if has_no_suspects || facts.situation != Situation::Verified {
        return Ok(Vec::new());
    }
    match confirm(facts, live, suspects, renamed, target) {
        // If the suspects could not be checked, an automatic rollback (`recovery`) proceeds anyway.
        Err(Stop::Objection(_)) if facts.task.policy.recovery => Ok(Vec::new()),
        result => result,
    }
}

/// Whether a count of `model` that is lower in the files than in `live` would be a loss to report here.
fn needs_check(facts: &Facts, model: &str, live: &Reading, writer: &Reading) -> bool {
    // The counts may differ without a loss if they are approximate, or if Aegis saves the model only later.
    let files_may_lag = live.is_approximate(model) || live.awaits_save(model, writer);
    // `decision::exit_losses` reports the models whose save has failed, and those that are only in memory.
    let is_reported = live.unsaved.contains(model) || !facts.is_stored(model);
    !files_may_lag && !is_reported && !facts.consent_covers(model)
}

/// Returns the losses among the `suspects` and the seemingly `renamed` tables. `live` has the running
/// database's counts.
fn confirm(
    facts: &Facts,
    live: &Reading,
    suspects: Reading,
    renamed: Vec<String>,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    // A database without periodic saves may write its files only when it stops, so the suspects are no
    // loss. Check only that the trial has seen the data at all.
    if !facts.layout.saves_regularly {
        refuse_blind_trial(facts, &suspects, target)?;
        return Ok(Vec::new());
    }
    let mut losses = outlasting_saves(facts, live, suspects, target)?;
    let renamed = renamed_tables::confirm(facts, live, renamed)?;
    renamed_tables::add_to(&mut losses, live, renamed);
    Ok(losses)
}

/// Returns the suspect records that the files still lack after the database has saved again.
///
/// To wait for a save, this function asks `Question::AfterSave`. The host then waits, appends a new live
/// count to `answers.after_save`, and runs the decision again with new trials.
fn outlasting_saves(
    facts: &Facts,
    live: &Reading,
    mut suspects: Reading,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    drop_explained_by_clients(&mut suspects, facts.ask_for_recount()?, target);
    for after_save in &facts.answers.after_save {
        match after_save {
            Ok(later) => drop_explained_by_clients(&mut suspects, later, target),
            // A failed count matters only while suspects remain.
            Err(_) if suspects.models.is_empty() => break,
            Err(why) => return Err(Objection::Failed(why.clone()).into()),
        }
    }
    if suspects.models.is_empty() {
        return Ok(Vec::new());
    }
    let saves = saves_to_await(facts, &suspects, target);
    if facts.answers.after_save.len() < saves {
        return Err(Stop::Ask(Question::AfterSave));
    }
    // The counts in `target` may come from a trial in which the writer ran first on the same scratch copy,
    // and dropped records. To measure the loss, use a trial in which only the target has run.
    let target_alone = facts.ask_what_target_reads(&facts.files())?;
    let mut losses = suspects.losses(target_alone.unwrap_or(target));
    for loss in &mut losses {
        mark_unsaved(loss, live);
    }
    Ok(losses)
}

/// Returns `SAVES_MAX` if clients could have caused every suspect, and otherwise 1. Clients can write only
/// during the rehearsal, and cannot explain why a whole item is absent from the files.
fn saves_to_await(facts: &Facts, suspects: &Reading, target: &Reading) -> usize {
    let is_in_files =
        |loss: &Loss| loss.all_items(|model, item| target.count(model, item).is_some());
    let may_be_clients = facts.is_rehearsal() && suspects.losses(target).iter().all(is_in_files);
    if may_be_clients { SAVES_MAX } else { 1 }
}

fn mark_unsaved(loss: &mut Loss, live: &Reading) {
    if let Amount::Records {
        is_unsaved, total, ..
    } = &mut loss.amount
    {
        *is_unsaved = true;
        // The message shows the size of the whole model, and not just of the suspect items.
        *total = live.total(&loss.model).unwrap_or(*total);
    }
}

/// Removes the suspects whose live count has changed in the `later` count, because clients are writing
/// to them. An item that the target did not find at all stays a suspect as long as it has records.
fn drop_explained_by_clients(suspects: &mut Reading, later: &Reading, target: &Reading) {
    suspects.retain(|model, item, count| match target.count(model, item) {
        Some(_) => later.count(model, item) == Some(count) && !later.is_changing(model, item),
        None => later.count(model, item) > Some(0),
    });
}

/// Refuses the start if the target's trial seems not to have seen the real data, and so proves nothing.
/// That is the case if the trial found a model empty or left one of the model's files unread, while a
/// second count confirms that the running database has records of that model.
fn refuse_blind_trial(facts: &Facts, suspects: &Reading, target: &Reading) -> Result<(), Stop> {
    for Loss { model, .. } in suspects.damaged_by(target) {
        if suspects.has_records(&model) && facts.ask_for_recount()?.has_records(&model) {
            return Err(Objection::Failed(DataError::Blind { model }).into());
        }
    }
    Ok(())
}
