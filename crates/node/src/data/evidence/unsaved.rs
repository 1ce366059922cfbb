//! Finds the records that the running database holds, but that no binary reads from its files. Any
//! restart loses them, whichever binary follows.
//!
//! The live count is compared with two *trials*, which are runs on a scratch copy of the files. One
//! is of the *target*, the binary to start, and one of the *writer*, which wrote the files. Counts are
//! grouped by *model* (a kind of data), and by *item* (a table or collection).
//!
//! A live count above both trials is only a suspicion, because clients keep writing. It becomes a loss
//! if the files still lack the records after the database has saved again.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Amount, DataError, Loss, Objection, Reading};

use super::facts::Facts;
use super::questions::{Question, Stop};
use super::renamed_tables;
use super::situation::Situation;

/// How many saves a rehearsal awaits while clients could explain the shortfall. A record that replaces
/// a deleted one right after a save leaves the same counts as one that is never saved.
const SAVES_MAX: usize = 3;

/// Returns the live records that neither the target nor the writer has found in the files.
/// `torn` are the models whose files changed while they were copied for a trial.
pub(super) fn find(
    facts: &Facts,
    target: &Reading,
    writer: &Reading,
    torn: &BTreeSet<String>,
) -> Result<Vec<Loss>, Stop> {
    let Some(live) = facts.counted() else {
        return Ok(Vec::new());
    };
    let checked = live.only(|model| {
        let files_may_lag = live.is_approximate(model) || live.awaits_save(model, writer);
        // `decision` reports the models whose save has failed, and those that are only in memory.
        let is_reported = live.unsaved.contains(model) || !facts.is_stored(model);
        !(torn.contains(model) || files_may_lag || is_reported || facts.consent_covers(model))
    });
    let mut renamed = renamed_tables::suspects(&checked, target);
    let renamed_for_writer = renamed_tables::suspects(&checked, writer);
    renamed.retain(|table| renamed_for_writer.contains(table));

    // The live counts of the items that are larger than in both trials.
    let mut suspects = checked;
    suspects.retain(|model, item, count| count > target.count(model, item).unwrap_or(0));
    suspects.retain(|model, item, count| count > writer.count(model, item).unwrap_or(0));

    let is_saved = suspects.models.is_empty() && renamed.is_empty();
    // An unverified node is out of rotation, and its recovery does not wait for saves.
    if is_saved || facts.situation != Situation::Verified {
        return Ok(Vec::new());
    }
    match confirm(facts, live, suspects, renamed, target) {
        // An inconclusive check never blocks an automatic rollback.
        Err(Stop::Objection(_)) if facts.task.policy.recovery => Ok(Vec::new()),
        result => result,
    }
}

/// Returns the losses among the `suspects` and the seemingly `renamed` tables.
fn confirm(
    facts: &Facts,
    live: &Reading,
    suspects: Reading,
    renamed: Vec<String>,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    // Such a database may save only when it stops, so files that lack records are no loss.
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
fn outlasting_saves(
    facts: &Facts,
    live: &Reading,
    mut suspects: Reading,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    drop_explained_by_clients(&mut suspects, facts.ask_for_recount()?, target);
    for after_save in &facts.answers.after_save {
        match after_save {
            _ if suspects.models.is_empty() => break,
            Ok(later) => drop_explained_by_clients(&mut suspects, later, target),
            Err(why) => return Err(Objection::Failed(why.clone()).into()),
        }
    }
    if suspects.models.is_empty() {
        return Ok(Vec::new());
    }
    // Clients can fake a shortfall only while the node serves, and only in an item that the files have.
    let is_in_files =
        |loss: &Loss| loss.all_items(|model, item| target.count(model, item).is_some());
    let is_doubtful = facts.is_rehearsal() && suspects.losses(target).iter().all(is_in_files);
    let saves = if is_doubtful { SAVES_MAX } else { 1 };
    if facts.answers.after_save.len() < saves {
        return Err(Stop::Ask(Question::AfterSave));
    }
    // The target may have followed the writer in its trial, and the writer's start may drop records.
    let target_alone = facts.ask_what_target_reads(&facts.files())?;
    let mut losses = suspects.losses(target_alone.unwrap_or(target));
    for loss in &mut losses {
        if let Amount::Records {
            is_unsaved, total, ..
        } = &mut loss.amount
        {
            *is_unsaved = true;
            // The message shows the size of the whole model, and not just of the suspect items.
            *total = live.total(&loss.model).unwrap_or(*total);
        }
    }
    Ok(losses)
}

/// Removes the items that clients are changing, according to a `later` count of the live database.
/// An item that the target did not find at all stays suspect as long as it has records.
fn drop_explained_by_clients(suspects: &mut Reading, later: &Reading, target: &Reading) {
    suspects.retain(|model, item, count| match target.count(model, item) {
        Some(_) => later.count(model, item) == Some(count) && !later.is_changing(model, item),
        None => later.count(model, item) > Some(0),
    });
}

/// Refuses the start if the trial found no trace of a model, or nothing in one of its files, although
/// the live database has records of it. Such a trial says nothing about the real data.
fn refuse_blind_trial(facts: &Facts, suspects: &Reading, target: &Reading) -> Result<(), Stop> {
    for Loss { model, .. } in suspects.damaged_by(target) {
        if suspects.has_records(&model) && facts.ask_for_recount()?.has_records(&model) {
            return Err(Objection::Failed(DataError::Blind { model }).into());
        }
    }
    Ok(())
}
