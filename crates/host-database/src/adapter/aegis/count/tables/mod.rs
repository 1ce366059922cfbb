//! Counts and lists SQL tables with queries. An item is named `TABLE` in the default database, and
//! `DATABASE/TABLE` in the others, which no route lists.
//!
//! A query is not harmless. If the process has not loaded the database, the query creates an empty
//! one, and the next save overwrites the file. `source` decides when that risk can be taken.

mod content;
pub(super) mod live_rows;
mod names;
mod query;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fingerprint::Content;
use aegis_updates_model::data::reading::Items;

use self::names::is_identifier;
use self::query::Rows;
use super::{Context, Server};
use crate::adapter::Aegis;
use crate::adapter::aegis::survey::Survey;
use crate::adapter::aegis::survey::database::{DEFAULT_DATABASE, Database, file_of};
use crate::adapter::aegis::survey::settled::Stored;

/// Limits on what a count lists to detect swapped names. Counts also run while a node is drained.
const SWAP_TABLES_MAX: usize = 32;
const SWAP_ROWS_MAX: u64 = 10_000;

/// What tells which tables the process holds of a database.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    Queries,
    File,
    /// The process has not loaded the file.
    Skipped,
}

/// `is_known` tells whether an earlier reading had a table of this database.
fn source(file: &Stored<Database>, server: Server, saved_unix_ms: u64, is_known: bool) -> Source {
    let Server::Live {
        started_unix_ms,
        has_copy,
    } = server
    else {
        return if file.is_cut_off() {
            Source::Skipped
        } else {
            Source::Queries
        };
    };
    // Each save rewrites every database that the process has loaded.
    let is_rewritten = file.modified_unix_ms >= started_unix_ms;
    match &file.content {
        _ if !file.is_writable || has_copy && is_known && !file.is_cut_off() => Source::Queries,
        _ if !is_rewritten && saved_unix_ms >= started_unix_ms => Source::Skipped,
        // Either the last statement wrote this file, or an operator put it there for the next start.
        Some(database) if !is_rewritten || !database.has_renamed_table() => Source::File,
        _ if is_rewritten => Source::Queries,
        _ => Source::Skipped,
    }
}

/// Whether the process has skipped a file for which no table was counted.
fn is_unread(
    file: &Stored<Database>,
    survey: &Survey,
    context: &Context,
) -> Result<bool, DataError> {
    match (&file.content, context.server) {
        (Some(database), _) => Ok(!database.rows.is_empty()),
        (
            None,
            Server::Live {
                started_unix_ms, ..
            },
        ) if file.is_opaque() => {
            let is_loaded = survey.is_loaded(file, started_unix_ms, context.unix_ms);
            is_loaded
                .map(|it| !it)
                .ok_or_else(|| DataError::NoResponse {
                    detail: "its first save is still running".to_owned(),
                })
        }
        (None, _) => Ok(true),
    }
}

impl Aegis {
    /// Returns the row counts outside the default database, and the files that were not loaded.
    pub(super) async fn count_other_databases(
        &self,
        survey: &Survey,
        context: &Context,
    ) -> Result<(Items, BTreeSet<String>), DataError> {
        let (mut items, mut unread) = (Items::new(), BTreeSet::new());
        for (database, file) in &survey.databases {
            let mut names = context.known.tables_of(database);
            let stored = file.content.clone().unwrap_or_default();
            let tables = match source(
                file,
                context.server,
                survey.saved_unix_ms(),
                !names.is_empty(),
            ) {
                Source::Queries => {
                    names.extend(stored.rows.keys().chain(&stored.schemas).cloned());
                    self.count_tables(database, names, &stored.rows).await?
                }
                Source::File => stored.rows.clone(),
                Source::Skipped => Items::new(),
            };
            if tables.is_empty() && is_unread(file, survey, context)? {
                unread.insert(file_of(database));
            }
            items.extend(
                tables
                    .into_iter()
                    .map(|(table, rows)| (format!("{database}/{table}"), rows)),
            );
        }
        Ok((items, unread))
    }

    /// Lists the smallest tables of the default database that have as many rows as another. A restart
    /// undoes a swap of their names, which neither the counts nor the file show. This check is
    /// optional, so it never waits for the rate limit.
    pub(super) async fn fingerprint_equal_counts(
        &self,
        items: &Items,
    ) -> Result<Option<Content>, DataError> {
        let mut tables = Vec::from_iter(items.iter().map(|(item, count)| (*count, item.clone())));
        tables.retain(|(count, item)| *count > 0 && split(item).0 == DEFAULT_DATABASE);
        tables.sort();
        let groups = tables.chunk_by(|a, b| a.0 == b.0).filter(|it| it.len() > 1);
        let tables: Vec<_> = groups.flatten().take(SWAP_TABLES_MAX).cloned().collect();
        let mut content: Content = items.keys().map(|item| (item.clone(), None)).collect();
        let mut total = 0;
        for (count, table) in tables {
            total += count;
            if total > SWAP_ROWS_MAX {
                break;
            }
            match self.try_select(DEFAULT_DATABASE, &table).await {
                Ok(None) => break,
                Ok(Some(Rows::Listed(rows))) if rows.count == count => {
                    content.insert(table, Some(rows.fingerprint));
                }
                Err(why) if why.is_interruption() => return Err(why),
                _ => {}
            }
        }
        let has_fingerprints = content.values().any(Option::is_some);
        Ok(has_fingerprints.then_some(content))
    }

    async fn count_tables(
        &self,
        database: &str,
        names: BTreeSet<String>,
        stored: &Items,
    ) -> Result<Items, DataError> {
        let mut tables = Items::new();
        for table in names {
            // If the file is right, only the last row is transferred.
            let expected = stored.get(&table).copied();
            let mut skipped = expected.unwrap_or(0).saturating_sub(1);
            let count = loop {
                match self.select("1", database, &table, skipped).await? {
                    Rows::Listed(rest) if rest.count == 0 && skipped > 0 => skipped = 0,
                    Rows::Listed(rest) => break Some(skipped + rest.count),
                    Rows::NoTable => break None,
                    Rows::Unaddressable => break expected,
                }
            };
            tables.extend(count.map(|count| (table, count)));
        }
        Ok(tables)
    }
}

/// Splits an item's name into the database and the table.
pub(crate) fn split(item: &str) -> (&str, &str) {
    let parts = item.split_once('/').filter(|_| !is_identifier(item));
    parts.unwrap_or((DEFAULT_DATABASE, item))
}
