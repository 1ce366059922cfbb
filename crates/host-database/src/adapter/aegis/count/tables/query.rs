//! Sends the queries that count and list tables.
//!
//! A server that ignores `X-Forwarded-For` allows 100 queries a minute, so each further one keeps a
//! drained node out of rotation for 0.6 s.
//!
//! Each query names one table. From 0.3.1, the shield takes `UNION ALL SELECT` for an injection, and
//! bans the sender's address for an hour.

use aegis_updates_model::data::error::DataError;
use reqwest::Method;
use serde_json::{Value, json};

use super::names::is_queryable;
use crate::adapter::aegis::count::bad_response;
use crate::adapter::aegis::count::listing::Listed;
use crate::adapter::{Aegis, Error, json_stream};

pub(super) const QUERY_PATH: &str = "/api/v1/query";
pub(super) const BUILDER_PATH: &str = "/api/v1/query-builder/execute";
/// A query returns at most this many rows, and does not say that there are more.
pub(super) const PAGE_ROWS: u64 = 100_000;

/// The result of listing a table.
pub(super) enum Rows {
    Listed(Listed),
    /// The server has reported that it has no such table.
    NoTable,
    /// The table's name cannot be part of a query.
    Unaddressable,
}

impl Aegis {
    /// Lists all rows after the first `skipped`, page by page.
    pub(super) async fn select(
        &self,
        columns: &str,
        database: &str,
        table: &str,
        skipped: u64,
    ) -> Result<Rows, DataError> {
        if !is_queryable(table) {
            return Ok(Rows::Unaddressable);
        }
        let mut rows = Listed::default();
        loop {
            let offset = skipped + rows.count;
            let sql = format!("SELECT {columns} FROM {table} LIMIT {PAGE_ROWS} OFFSET {offset}");
            let query = json!({ "sql": sql, "database": database });
            let response = match self.send_streaming(QUERY_PATH, Some(&query)).await {
                Ok(response) => response,
                Err(
                    error @ Error::UnexpectedStatus {
                        status: 400 | 404 | 500,
                        ..
                    },
                ) => {
                    let reason = self.diagnose(database, table).await?;
                    return reason.ok_or_else(|| bad_response(error.to_string()));
                }
                Err(error) => return Err(self.unknown_for_route(error)),
            };
            rows = json_stream::fold(response, "rows", rows, add_row).await?;
            if skipped + rows.count - offset != PAGE_ROWS {
                return Ok(Rows::Listed(rows));
            }
        }
    }

    /// Lists a table's first page. Returns `None` instead of waiting for the rate limit.
    pub(super) async fn try_select(
        &self,
        database: &str,
        table: &str,
    ) -> Result<Option<Rows>, DataError> {
        if !is_queryable(table) {
            return Ok(Some(Rows::Unaddressable));
        }
        let query = json!({ "sql": format!("SELECT * FROM {table}"), "database": database });
        let response = match self.send_streaming_once(QUERY_PATH, Some(&query)).await {
            Err(Error::UnexpectedStatus { status: 429, .. }) => return Ok(None),
            response => response.map_err(|error| self.unknown_for_route(error))?,
        };
        let rows = json_stream::fold(response, "rows", Listed::default(), add_row).await?;
        Ok(Some(Rows::Listed(rows)))
    }

    /// Finds out whether the table is the reason why a query has failed. The route for queries hides
    /// the reason, and that of the query builder does not. This request appears in Aegis's audit log.
    async fn diagnose(&self, database: &str, table: &str) -> Result<Option<Rows>, DataError> {
        let query =
            json!({ "query": format!("SELECT 1 FROM {table} LIMIT 1"), "database": database });
        let response = match self.call(Method::POST, BUILDER_PATH, Some(&query)).await {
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

fn add_row(rows: &mut Listed, row: Value) {
    rows.fingerprint.add([&row]);
    rows.count += 1;
}
