//! Finds the SQL tables whose renaming a restart would undo.
//!
//! Aegis saves a renamed table under its old name, so after a restart the table is missing under its new
//! name. The module `unsaved` finds most such losses by comparing row counts. It misses a renamed table
//! that is empty, or whose new name belongs to a stored table with equally many rows. For those cases it
//! calls `suspects`, `confirm` and `add_to`, in that order.
//!
//! A *reading* holds the row counts that one binary reported, and fingerprints (hashes) of the rows of
//! small tables. The reading `live` comes from the running database. The reading `trial` comes from a
//! binary that was started on a copy of the files, and so shows what a restart would load.

use aegis_updates_model::data::{Amount, Loss, Objection, Reading};
use aegis_updates_model::plans::data_policy::SQL;

use super::facts::Facts;
use super::questions::{Question, Stop};

/// Returns the live tables that seem to be stored under another name. Such a table is either empty and
/// missing from `trial`, or `trial` has as many rows under its name but has its actual rows in another
/// table.
pub(super) fn suspects(live: &Reading, trial: &Reading) -> Vec<String> {
    let Some((live_tables, stored_tables)) = live.items(SQL).zip(trial.items(SQL)) else {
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

/// Returns those of the suspect `tables` that stay unchanged until the database has next saved its files.
/// A table that changes is dropped, because recent writes of clients may explain why the files differ
/// from it.
///
/// This function performs no I/O. It needs two further readings of the live database: an immediate
/// recount, and a count after the next save. If `facts` lacks one, it returns `Stop::Ask`. The host then
/// takes that reading, adds it to `facts.answers` and runs the whole check again. After a save, the host
/// also takes a new `trial` reading.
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
