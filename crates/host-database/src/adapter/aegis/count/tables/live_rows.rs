//! Counts the live rows of the default database, on this node or on a peer.
//!
//! `/api/v1/tables` also counts the rows that a transaction has deleted, and `COUNT(*)` fails in most
//! versions, so only a `SELECT` shows how many rows a table has.

use std::sync::atomic::{AtomicU32, Ordering};

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Items;
use aegis_updates_node::data::row_gaps::Tables;
use serde_json::json;

use super::query::{PAGE_ROWS, QUERY_PATH};
use super::{UNION_TABLES_MAX, is_identifier};
use crate::adapter::aegis::count::bad_response;
use crate::adapter::aegis::count::models::SQL;
use crate::adapter::aegis::survey::database::DEFAULT_DATABASE;
use crate::adapter::{Aegis, json_stream};

/// A server that ignores `X-Forwarded-For` takes these queries from the 100 a minute that it allows
/// this host's replicated writes.
const QUERIES_MAX: u32 = 40;
/// A table with more rows is counted alone, which usually transfers only its last row.
const UNION_ROWS_MAX: u64 = 5_000;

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

    /// Counts the live rows of tables that `list` has returned.
    pub async fn count(&self, stored: &Items) -> Tables {
        let mut tables = Tables::new();
        let mut small = Vec::new();
        for (table, &rows) in stored {
            let count = match rows {
                0 => Ok(0),
                _ if !is_identifier(table) => Err(bad_response("no query can name it".to_owned())),
                1..=UNION_ROWS_MAX => {
                    small.push(table);
                    continue;
                }
                _ => self.count_alone(table, rows).await,
            };
            tables.insert(table.clone(), count);
        }
        for batch in small.chunks(UNION_TABLES_MAX) {
            let counts = self.count_together(batch).await;
            for (index, table) in batch.iter().enumerate() {
                let count = counts.as_ref().map(|it| it[index]);
                tables.insert((*table).clone(), count.map_err(DataError::clone));
            }
        }
        tables
    }

    async fn count_together(&self, tables: &[&String]) -> Result<Vec<u64>, DataError> {
        let select = |(index, table)| format!("SELECT {index} FROM {table}");
        let sql = Vec::from_iter(tables.iter().enumerate().map(select)).join(" UNION ALL ");
        let counts = self.query(&sql, tables.len()).await?;
        if counts.iter().sum::<u64>() >= PAGE_ROWS {
            return Err(bad_response("it grew during the count".to_owned()));
        }
        Ok(counts)
    }

    /// Searches for the page on which the table ends, starting at the last stored row.
    async fn count_alone(&self, table: &str, stored: u64) -> Result<u64, DataError> {
        let mut at_least = 0;
        let mut at_most = stored;
        let mut offset = stored - 1;
        loop {
            let sql = format!("SELECT 0 FROM {table} LIMIT {PAGE_ROWS} OFFSET {offset}");
            match self.query(&sql, 1).await?[0] {
                0 if offset > at_least => at_most = offset,
                PAGE_ROWS.. => at_least = offset + PAGE_ROWS,
                rows => return Ok(offset + rows),
            }
            offset = at_least + at_most.saturating_sub(at_least + PAGE_ROWS) / 2;
        }
    }

    /// Runs a query whose rows each hold a number below `numbers`, and counts the rows of each number.
    async fn query(&self, sql: &str, numbers: usize) -> Result<Vec<u64>, DataError> {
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
        let add = |counts: &mut Vec<u64>, [number]: [usize; 1]| {
            if let Some(count) = counts.get_mut(number) {
                *count += 1;
            }
        };
        json_stream::fold(response, "rows", vec![0; numbers], add).await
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
