//! Counts and lists SQL tables with queries. An item is named `TABLE` in the default database, and
//! `DATABASE/TABLE` in the others, which no route lists.
//!
//! A query is not harmless. If the process has not loaded the database, the query creates an empty
//! one, and the next save overwrites the file. `source` decides when that risk can be taken.

use std::collections::BTreeSet;

use aegis_updates_core::data::fingerprint::Content;
use aegis_updates_core::data::reading::Items;
use aegis_updates_core::data::unknown::Unknown;
use reqwest::Method;
use serde_json::{Value, json};

use super::listing::Listed;
use super::{Context, Server, bad_response};
use crate::adapter::aegis::survey::Survey;
use crate::adapter::aegis::survey::database::{DEFAULT_DATABASE, Database, file_of};
use crate::adapter::aegis::survey::settled::Stored;
use crate::adapter::{Aegis, Error, json_stream};

/// A query returns at most this many rows, and does not say that there are more.
const PAGE_ROWS: u64 = 100_000;
/// Limits on what a count lists to detect swapped names. Counts also run while a node is drained.
const SWAP_TABLES_MAX: usize = 32;
const SWAP_ROWS_MAX: u64 = 10_000;

/// The result of listing a table.
pub(crate) enum Rows {
    Listed(Listed),
    /// The server has reported that it has no such table.
    NoTable,
    /// The table's name cannot be part of a query.
    Unaddressable,
}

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

impl Aegis {
    /// Returns the row counts outside the default database, and the files that yielded no table.
    pub(super) async fn count_other_databases(
        &self,
        survey: &Survey,
        context: &Context,
    ) -> Result<(Items, BTreeSet<String>), Unknown> {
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
            if tables.is_empty() && (file.content.is_none() || !stored.rows.is_empty()) {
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
    /// undoes a swap of their names, which neither the counts nor the file show.
    pub(super) async fn fingerprint_equal_counts(
        &self,
        items: &Items,
    ) -> Result<Option<Content>, Unknown> {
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
            match self.select("*", DEFAULT_DATABASE, &table, 0).await {
                Ok(Rows::Listed(rows)) if rows.count == count => {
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
    ) -> Result<Items, Unknown> {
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

    /// Lists all rows after the first `skipped`, page by page.
    pub(crate) async fn select(
        &self,
        columns: &str,
        database: &str,
        table: &str,
        skipped: u64,
    ) -> Result<Rows, Unknown> {
        if !is_identifier(table) {
            return Ok(Rows::Unaddressable);
        }
        let mut rows = Listed::default();
        loop {
            let offset = skipped + rows.count;
            let sql = format!("SELECT {columns} FROM {table} LIMIT {PAGE_ROWS} OFFSET {offset}");
            let query = json!({ "sql": sql, "database": database });
            let response = match self.send_streaming("/api/v1/query", Some(&query)).await {
                Ok(response) => response,
                Err(
                    error @ Error::UnexpectedStatus {
                        status: 400 | 404 | 500,
                        ..
                    },
                ) => {
                    return self
                        .diagnose(database, table)
                        .await?
                        .ok_or_else(|| bad_response(error.to_string()));
                }
                Err(error) => return Err(self.unknown_for_route(error)),
            };
            let add = |rows: &mut Listed, row: Value| {
                rows.fingerprint.add([&row]);
                rows.count += 1;
            };
            rows = json_stream::fold(response, "rows", rows, add).await?;
            if skipped + rows.count - offset != PAGE_ROWS {
                return Ok(Rows::Listed(rows));
            }
        }
    }

    /// Finds out whether the table is the reason why a query has failed. The route for queries hides
    /// the reason, and that of the query builder does not.
    async fn diagnose(&self, database: &str, table: &str) -> Result<Option<Rows>, Unknown> {
        let query =
            json!({ "query": format!("SELECT 1 FROM {table} LIMIT 1"), "database": database });
        let response = match self
            .call(Method::POST, "/api/v1/query-builder/execute", Some(&query))
            .await
        {
            Err(why) if why.is_interruption() => return Err(why),
            response => response.unwrap_or_default(),
        };
        Ok(match response["error"].as_str() {
            Some(error) if error.ends_with(&format!("Table not found: {table}")) => {
                Some(Rows::NoTable)
            }
            Some(error) if error.starts_with("Parse error") => Some(Rows::Unaddressable),
            _ => None,
        })
    }
}

/// Splits an item's name into the database and the table.
pub(crate) fn split(item: &str) -> (&str, &str) {
    let parts = item.split_once('/').filter(|_| !is_identifier(item));
    parts.unwrap_or((DEFAULT_DATABASE, item))
}

/// Whether the name is safe to put into a query. Aegis stores a quoted name with its quotes.
fn is_identifier(name: &str) -> bool {
    let mut quote = None;
    for c in name.chars() {
        match (quote, c) {
            (None, '"' | '`') => quote = Some(c),
            (None, _) if !(c.is_alphanumeric() || c == '_' || c == '.') => return false,
            (Some(open), _) if c == open => quote = None,
            _ => {}
        }
    }
    quote.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_extend_a_query() {
        for name in ["orders", "public.orders", "\"a; b\"", "`a\"b`"] {
            assert!(is_identifier(name), "{name}");
        }
        for name in ["a; DROP TABLE b", "\"a\"; DROP TABLE \"b\"", "\"a", "a--"] {
            assert!(!is_identifier(name), "{name}");
        }
        assert_eq!(split("\"a/b\""), ("default", "\"a/b\""));
        assert_eq!(split("shop/\"a/b\""), ("shop", "\"a/b\""));
    }

    #[test]
    fn live_database_is_queried_only_if_that_cannot_destroy_its_file() {
        use Source::{File, Queries, Skipped};
        // The process started at 10.
        for (form, modified_unix_ms, saved_unix_ms, has_copy, expected) in [
            ("plain", 11, 12, false, File),
            ("plain", 9, 9, false, File),
            ("plain", 9, 12, false, Skipped),
            ("plain", 9, 12, true, Queries),
            ("read-only", 9, 12, false, Queries),
            ("renamed", 11, 12, false, Queries),
            ("compressed", 11, 12, false, Queries),
            ("compressed", 9, 9, false, Skipped),
            ("cut off", 9, 9, true, Skipped),
            ("cut off", 11, 12, false, Queries),
        ] {
            let database = Database {
                rows: [("plain".to_owned(), 1)].into(),
                schemas: [form.to_owned()].into(),
            };
            let file = Stored {
                bytes: 1,
                first_byte: if form == "compressed" { b'N' } else { b'{' },
                modified_unix_ms,
                is_writable: form != "read-only",
                content: (!matches!(form, "compressed" | "cut off")).then_some(database),
            };
            let server = Server::Live {
                started_unix_ms: 10,
                has_copy,
            };
            assert_eq!(
                source(&file, server, saved_unix_ms, true),
                expected,
                "{file:?}"
            );
        }
    }
}
