//! Finds the SQL tables whose renaming a restart would undo.
//!
//! Aegis saves a renamed table under its old name, so after a restart the table is missing under its new
//! name. The module `unsaved` finds most such losses, because the files have fewer rows under that name
//! than the running database. The counts agree, however, if the renamed table is empty, or if the files
//! have another table with that name and equally many rows. To find these two cases, `unsaved` calls
//! `suspects`, `confirm` and `add_to`, in that order.
//!
//! The reading `live` comes from the running database, and `trial` shows what a restart would load. Both
//! have *fingerprints* (hashes) of the rows of small tables.

use aegis_updates_model::data::{Amount, Loss, Objection, Reading};
use aegis_updates_model::plans::data_policy::SQL;

use super::facts::Facts;
use super::questions::{Question, Stop};

/// Returns the tables of `live` that seem to be stored under another name. There are two signs:
///
/// - The table is empty, and `trial` has no table of that name.
/// - The table of that name in `trial` has equally many rows but different ones, and another table in
///   `trial` has exactly the live table's rows.
pub(super) fn suspects(live: &Reading, trial: &Reading) -> Vec<String> {
    let (Some(live_tables), Some(stored_tables)) = (live.items(SQL), trial.items(SQL)) else {
        return Vec::new();
    };
    let seems_renamed = |table: &&String| {
        let live_rows = live_tables[*table];
        let Some(&stored_rows) = stored_tables.get(*table) else {
            return live_rows == 0;
        };
        // `None` if either fingerprint is unknown.
        let is_stored_as = |name: &String| {
            let rows = live.fingerprint(SQL, table)?;
            Some(rows.matches(&trial.fingerprint(SQL, name)?))
        };
        stored_rows == live_rows
            && is_stored_as(table) == Some(false)
            && stored_tables
                .keys()
                .any(|it| is_stored_as(it) == Some(true))
    };
    live_tables.keys().filter(seems_renamed).cloned().collect()
}

/// Returns those of the suspect `tables` that no client changes until the database has next saved its
/// files. If a table does change, the files may simply lag behind its recent writes, so it is no longer a
/// suspect.
///
/// It asks (`Stop::Ask`) for an immediate recount, and then for a count after the next save. After a save,
/// the host also repeats the trials, so a table that the save has stored correctly is no longer among
/// `tables`.
pub(super) fn confirm(
    facts: &Facts,
    live: &Reading,
    mut tables: Vec<String>,
) -> Result<Vec<String>, Stop> {
    let is_unchanged = |later: &Reading, table: &str| {
        live.count(SQL, table) == later.count(SQL, table)
            && live.fingerprint(SQL, table) == later.fingerprint(SQL, table)
    };
    let recount = facts.ask_for_recount()?;
    tables.retain(|table| is_unchanged(recount, table));
    if tables.is_empty() {
        return Ok(tables);
    }
    match facts.answers.after_save.last() {
        None => return Err(Stop::Ask(Question::AfterSave)),
        Some(Err(why)) => return Err(Objection::Failed(why.clone()).into()),
        Some(Ok(after_save)) => tables.retain(|table| is_unchanged(after_save, table)),
    }
    Ok(tables)
}

/// Records the rows of the renamed `tables` as lost. They are added to the SQL entry of `losses`, which
/// is created if necessary.
pub(super) fn add_to(losses: &mut Vec<Loss>, live: &Reading, tables: Vec<String>) {
    if tables.is_empty() {
        return;
    }
    let rows: u64 = tables.iter().filter_map(|it| live.count(SQL, it)).sum();
    let Some(sql_loss) = losses.iter_mut().find(|loss| loss.model == SQL) else {
        let amount = Amount::Records {
            missing: rows,
            total: live.total(SQL).unwrap_or(rows),
            items: tables,
            is_unsaved: true,
        };
        losses.push(Loss::new(SQL, amount));
        return;
    };
    if let Amount::Records { missing, items, .. } = &mut sql_loss.amount {
        *missing += rows;
        items.extend(tables);
    }
}
