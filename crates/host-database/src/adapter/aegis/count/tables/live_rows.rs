//! Counts the live rows of the default database, on this node or on a peer.
//!
//! `/api/v1/tables` also counts the rows that a transaction has deleted, and `COUNT(*)` fails in most
//! versions, so only a `SELECT` shows how many rows a table has.

use std::sync::atomic::{AtomicU32, Ordering};

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Items;
use aegis_updates_node::data::row_gaps::Tables;
use serde::de::IgnoredAny;
use serde_json::json;

use super::names::is_queryable;
use super::query::{PAGE_ROWS, QUERY_PATH};
use crate::adapter::aegis::count::bad_response;
use crate::adapter::aegis::count::models::SQL;
use crate::adapter::aegis::survey::database::DEFAULT_DATABASE;
use crate::adapter::{Aegis, json_stream};

/// A server that ignores `X-Forwarded-For` takes these queries from the 100 a minute that it allows
/// this host's replicated writes.
const QUERIES_MAX: u32 = 40;
/// A table with at most this many rows is read from its start, which always takes one query.
const SMALL_TABLE_ROWS: u64 = 5_000;

/// Reads one server for one comparison.
pub struct RowCounter<'a> {
    aegis: &'a Aegis,
    address: &'a str,
    queries: AtomicU32,
}

impl<'a> RowCounter<'a> {
    pub const fn new(aegis: &'a Aegis, address: &'a str) -> Self {
        Self {
            aegis,
            address,
            queries: AtomicU32::new(0),
        }
    }

    /// Returns each table's stored rows, which include deleted ones. It takes one cheap request.
    pub async fn list(&self) -> Result<Items, DataError> {
        let stored = self.aegis.count_at(self.address, SQL).await;
        stored.map_err(|why| self.explain(why))
    }

    /// Counts the live rows of tables that `list` has returned. An empty table takes no query.
    pub async fn count(&self, stored: &Items) -> Tables {
        let mut tables = Tables::new();
        for (table, &rows) in stored {
            let count = match rows {
                0 => Ok(0),
                _ if !is_queryable(table) => Err(bad_response("no query can name it".to_owned())),
                _ => self.count_table(table, rows).await,
            };
            tables.insert(table.clone(), count);
        }
        tables
    }

    /// Searches for the page on which the table ends. In a large table, the search starts at the last
    /// stored row, which is usually the only one that is transferred.
    async fn count_table(&self, table: &str, stored: u64) -> Result<u64, DataError> {
        let mut at_least = 0;
        let mut at_most = stored;
        let mut offset = match stored {
            ..=SMALL_TABLE_ROWS => 0,
            _ => stored - 1,
        };
        loop {
            let sql = format!("SELECT 0 FROM {table} LIMIT {PAGE_ROWS} OFFSET {offset}");
            match self.query(&sql).await? {
                0 if offset > at_least => at_most = offset,
                PAGE_ROWS.. => at_least = offset + PAGE_ROWS,
                rows => return Ok(offset + rows),
            }
            offset = at_least + at_most.saturating_sub(at_least + PAGE_ROWS) / 2;
        }
    }

    /// Runs a query, and returns the number of its rows.
    async fn query(&self, sql: &str) -> Result<u64, DataError> {
        if self.queries.fetch_add(1, Ordering::Relaxed) >= QUERIES_MAX {
            let detail = format!("the comparison is limited to {QUERIES_MAX} queries per node");
            return Err(bad_response(detail));
        }
        let mut endpoint = self.aegis.endpoint(self.address);
        // Waiting for the rate limit would take the next turn from a replicated write.
        endpoint.pauses_max = 0;
        let query = json!({ "sql": sql, "database": DEFAULT_DATABASE });
        let sent = self.aegis.stream_from(endpoint, QUERY_PATH, Some(&query));
        let response = sent
            .await
            .map_err(|it| self.explain(self.aegis.unknown_for_route(it)))?;
        let add = |rows: &mut u64, _: IgnoredAny| *rows += 1;
        json_stream::fold(response, "rows", 0, add).await
    }

    /// Keeps a peer's refusal from being blamed on this host's login, which no peer receives.
    fn explain(&self, why: DataError) -> DataError {
        if why.is_login() && self.address != self.aegis.address() {
            let detail =
                "the peer refuses anonymous requests, and a host logs in only to its own database";
            return bad_response(detail.to_owned());
        }
        why
    }
}
