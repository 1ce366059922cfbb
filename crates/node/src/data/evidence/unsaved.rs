//! Finds the records that the live process holds and its files do not give back. Any restart
//! loses them, whichever binary follows. Nothing here changes a file.
//!
//! A live count above that of both trials is only a suspicion, because clients keep writing. It becomes
//! a loss if it outlasts a save. A renamed table needs a check of its own: Aegis saves it under its old
//! name, which need not lower any count.

use aegis_updates_model::data::{Amount, DataError, Loss, Objection, Reading};

use super::facts::Facts;
use super::questions::{Question, Stop};
use super::situation::Situation;

/// How many saves a rehearsal awaits while clients could explain the shortfall. A record that replaces
/// a deleted one right after a save leaves the same counts as one that is never saved.
const SAVES_MAX: usize = 3;
/// The only model whose items can be renamed.
const SQL: &str = "sql";

/// Returns the live records that neither the target nor the writer has found in the files.
/// `is_torn` selects the models whose trials prove nothing.
pub(super) fn find(
    facts: &Facts,
    target: &Reading,
    writer: &Reading,
    is_torn: impl Fn(&str) -> bool,
) -> Result<Vec<Loss>, Stop> {
    let Some(live) = facts.counted() else {
        return Ok(Vec::new());
    };
    // Skip the models whose files are expected to lag, those that `decision` already reports (failed
    // saves and memory), and those whose loss is accepted.
    let mut held = live.only(|model| {
        !(is_torn(model)
            || live.is_approximate(model)
            || live.unsaved.contains(model)
            || facts.layout.in_memory.contains(model)
            || live.awaits_save(model, writer)
            || facts.consent_covers(model))
    });
    let mut renamed = renamed_tables(&held, target);
    let renamed_for_writer = renamed_tables(&held, writer);
    renamed.retain(|table| renamed_for_writer.contains(table));
    held.retain(|model, item, count| count > target.count(model, item).unwrap_or(0));
    held.retain(|model, item, count| count > writer.count(model, item).unwrap_or(0));
    let is_saved = held.models.is_empty() && renamed.is_empty();
    // An unverified node is out of rotation, and its recovery does not wait for saves.
    if is_saved || facts.situation != Situation::Verified {
        return Ok(Vec::new());
    }
    let result = match facts.layout.saves_regularly {
        true => confirm(facts, held, target)
            .and_then(|losses| add_renamed(facts, live, renamed, losses)),
        false => check_visible(facts, &held, target).map(|()| Vec::new()),
    };
    match result {
        // An inconclusive check never blocks an automatic rollback.
        Err(Stop::Objection(_)) if facts.task.policy.recovery => Ok(Vec::new()),
        result => result,
    }
}

/// Returns the tables that seem renamed although no count is lower: the empty ones that the trial
/// lacks, and those whose rows it found only under another name.
pub(super) fn renamed_tables(live: &Reading, trial: &Reading) -> Vec<String> {
    let Some((tables, stored)) = live.items(SQL).zip(trial.items(SQL)) else {
        return Vec::new();
    };
    let is_renamed = |table: &&String| {
        let is_stored_as = |name: &String| {
            let rows = live.fingerprint(SQL, table)?;
            Some(rows.matches(&trial.fingerprint(SQL, name)?))
        };
        match stored.get(*table) {
            None => tables[*table] == 0,
            Some(count) => {
                *count == tables[*table]
                    && is_stored_as(table) == Some(false)
                    && stored.keys().any(|name| is_stored_as(name) == Some(true))
            }
        }
    };
    tables.keys().filter(is_renamed).cloned().collect()
}

/// Adds to `losses` the renamed tables that stay unchanged until after a save.
fn add_renamed(
    facts: &Facts,
    live: &Reading,
    mut tables: Vec<String>,
    mut losses: Vec<Loss>,
) -> Result<Vec<Loss>, Stop> {
    let state = |it: &Reading, table: &str| (it.count(SQL, table), it.fingerprint(SQL, table));
    let recount = facts.recount()?;
    tables.retain(|table| state(live, table) == state(recount, table));
    if tables.is_empty() {
        return Ok(losses);
    }
    match facts.answers.after_save.last() {
        None => return Err(Stop::Ask(Question::AfterSave)),
        Some(Err(why)) => return Err(Objection::Failed(why.clone()).into()),
        Some(Ok(later)) => tables.retain(|table| state(live, table) == state(later, table)),
    }
    let rows: u64 = tables.iter().filter_map(|it| live.count(SQL, it)).sum();
    if let Some(loss) = losses.iter_mut().find(|loss| loss.model == SQL) {
        if let Amount::Records { missing, items, .. } = &mut loss.amount {
            *missing += rows;
            items.extend(tables);
        }
    } else if !tables.is_empty() {
        let amount = Amount::Records {
            missing: rows,
            total: live.total(SQL).unwrap_or(rows),
            items: tables,
            is_unsaved: true,
        };
        losses.push(Loss::new(SQL, amount));
    }
    Ok(losses)
}

/// Returns the part of a shortfall that outlasts a save.
fn confirm(facts: &Facts, mut held: Reading, target: &Reading) -> Result<Vec<Loss>, Stop> {
    // Clients explain a count that changes, but not a table that the files lack altogether.
    let keep_steady = |held: &mut Reading, later: &Reading| {
        held.retain(|model, item, count| match target.count(model, item) {
            Some(_) => later.count(model, item) == Some(count) && !later.is_changing(model, item),
            None => later.count(model, item) > Some(0),
        });
    };
    keep_steady(&mut held, facts.recount()?);
    for later in &facts.answers.after_save {
        match later {
            _ if held.models.is_empty() => {}
            Ok(later) => keep_steady(&mut held, later),
            Err(why) => return Err(Objection::Failed(why.clone()).into()),
        }
    }
    if held.models.is_empty() {
        return Ok(Vec::new());
    }
    // Clients can fake a shortfall only while the node serves, and only in an item that the files have.
    let is_in_files =
        |loss: &Loss| loss.all_items(|model, item| target.count(model, item).is_some());
    let is_doubtful = facts.is_rehearsal() && held.losses(target).iter().all(is_in_files);
    let saves = if is_doubtful { SAVES_MAX } else { 1 };
    if facts.answers.after_save.len() < saves {
        return Err(Stop::Ask(Question::AfterSave));
    }
    // The target may have followed the writer in its trial, and the writer's start may drop records.
    let alone = facts.target_alone(&facts.files())?;
    let mut losses = held.losses(alone.unwrap_or(target));
    for loss in &mut losses {
        if let Amount::Records {
            is_unsaved, total, ..
        } = &mut loss.amount
        {
            *is_unsaved = true;
            let live = facts.counted().and_then(|live| live.total(&loss.model));
            *total = live.unwrap_or(*total);
        }
    }
    Ok(losses)
}

/// Handles a database that may save only when it stops, so that a shortfall is no loss. Fails if the
/// trial found no trace of a model, because it then says nothing about the real data.
fn check_visible(facts: &Facts, held: &Reading, target: &Reading) -> Result<(), Stop> {
    for Loss { model, .. } in held.damaged_by(target) {
        if held.has_records(&model) && facts.recount()?.has_records(&model) {
            return Err(Objection::Failed(DataError::Blind { model }).into());
        }
    }
    Ok(())
}
