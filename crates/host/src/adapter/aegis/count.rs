//! Counts and hashes the data of an Aegis database server through its HTTP API, so that an update
//! can verify that a restart lost no records. Also checks whether peers can replicate to the
//! server.
//!
//! The data is grouped into models: `sql`, `keys`, `documents`, `graph`, `timeseries` and `vault`.
//! `survey` adds what only the files show.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::reading::{Count, Items, Reading};
use aegis_updates_core::data::unknown::Unknown;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

use super::Aegis;
use crate::adapter::json_summary::{Summary, UnorderedDigest};
use crate::adapter::{Error, REPLICATED_MODEL, json_summary, request};

/// A count can wait for a lock while the server saves a large model, and a login hashes a password.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For responses that contain the records themselves.
const BULK_TIMEOUT: Duration = Duration::from_secs(300);
const TABLES_PATH: &str = "/api/v1/tables";

/// Tells the operator which data the counts of an Aegis server never cover.
pub const LIMITS: &str = "Aegis does not store streams or transit keys, so every restart loses them. Not \
                          checked: keys with a TTL, and unregistered time series";

/// The paths in the data directory that hold each model. The vault has none worth restoring,
/// because its key does not survive a restart.
pub const MODEL_FILES: [(&str, &[&str]); 5] = [
    (REPLICATED_MODEL, &["databases", "wal"]),
    ("keys", &["kv_store.json"]),
    ("documents", &["documents"]),
    ("graph", &["graph_store.json"]),
    ("timeseries", &["timeseries"]),
];
pub const VAULT_MODEL: &str = "vault";

/// Returns the next value for `X-Forwarded-For`.
///
/// Aegis allows 100 SQL requests a minute for each value of this header, and replication between
/// peers does not set it. The daemon's requests rotate through an address range that is reserved
/// for documentation. They therefore do not use up the peers' allowance, and rarely reach the limit
/// themselves.
pub fn next_forwarded_for() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(0);
    format!("198.51.100.{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

impl Aegis {
    /// Counts every model. Fails unless the server responds to every request.
    pub async fn count(&self) -> Result<Reading, Unknown> {
        // This request goes first, so that only one logs in.
        let documents = self.count_documents().await;
        if let Err(why) = &documents
            && !matches!(why, Unknown::BadResponse { .. })
        {
            return Err(why.clone());
        }
        let (sql, keys, vault, graph, points) = tokio::join!(
            self.count_table_rows(&self.settings.address),
            self.count_keys(),
            self.fetch_count("/api/v1/vault/status", "secret_count"),
            self.count_graph(),
            self.count_points(),
        );
        let single = |item: &str, count| Count::Exact([(item.to_owned(), count)].into());
        let mut reading = Reading::default();
        for (model, count) in [
            (REPLICATED_MODEL, sql.map(Count::Exact)),
            ("keys", keys.map(|count| single("keys", count))),
            ("documents", documents.map(Count::Exact)),
            (VAULT_MODEL, vault.map(|count| single(VAULT_MODEL, count))),
            ("graph", graph.map(Count::Exact)),
            ("timeseries", points.map(Count::Approximate)),
        ] {
            let count = match count {
                Ok(count) => count,
                Err(Unknown::NotCountable) => continue,
                Err(why @ Unknown::BadResponse { .. }) => Count::Refused(why),
                Err(why) => return Err(why),
            };
            reading.models.insert(model.to_owned(), count);
        }
        Ok(reading)
    }

    /// Checks with one cheap request that the server can be counted.
    pub async fn probe_count(&self) -> Result<(), Unknown> {
        self.count_documents().await.map(drop)
    }

    /// Returns the row counts of the default database on the server at `address`.
    pub async fn count_table_rows(&self, address: &str) -> Result<Items, Unknown> {
        let response = self.get(address, TABLES_PATH).await?;
        named_counts(&response["tables"], "row_count")
    }

    /// Whether peers can replicate to this server, or `None` if it does not say. They use plain HTTP
    /// and never log in.
    pub async fn accepts_replication(&self) -> Option<bool> {
        if self.scheme != "http" {
            return Some(false);
        }
        let address = &self.settings.address;
        let url = self.url(address, TABLES_PATH);
        let request = with_count_options(self.client_for(address).get(&url));
        match request::send(request, &url).await.ok()?.status.as_u16() {
            200..300 => Some(true),
            401 | 403 | 404 => Some(false),
            _ => None,
        }
    }

    /// Hashes every record of a model, given its counts. Returns `None` if the API does not expose
    /// all of them.
    pub async fn content_digest(
        &self,
        model: &str,
        items: &Items,
    ) -> Result<Option<Digest>, Unknown> {
        let mut sum = UnorderedDigest::default();
        match model {
            "keys" => sum.add("", self.list_keys().await?.digest),
            "graph" => {
                let graph = self.fetch_summary("/api/v1/graph/data", None).await?;
                for part in ["nodes", "edges"] {
                    sum.add(part, field(&graph, part)?.digest);
                }
            }
            "documents" => {
                for name in items.keys() {
                    let path = format!(
                        "/api/v1/documents/collections/{}/documents",
                        encode_path_segment(name)
                    );
                    let documents = self.fetch_summary(&path, None).await?;
                    sum.add(name, field(&documents, "documents")?.digest);
                }
            }
            REPLICATED_MODEL => {
                for name in items.keys() {
                    let Some(query) = select("*", name) else {
                        return Ok(None);
                    };
                    let rows = self.fetch_summary("/api/v1/query", Some(&query)).await?;
                    sum.add(name, field(&rows, "data")?.digest);
                }
            }
            _ => return Ok(None),
        }
        Ok(Some(sum.digest()))
    }

    /// Counts the rows of the table `DATABASE/TABLE` with a query. Returns `None` if the server does
    /// not have it.
    pub(super) async fn query_row_count(&self, name: &str) -> Result<Option<u64>, Unknown> {
        let Some(query) = select("COUNT(*)", name) else {
            return Ok(None);
        };
        let customize = |request: RequestBuilder| with_count_options(request).json(&query);
        let address = &self.settings.address;
        let response = self.send_with(Method::POST, address, "/api/v1/query", customize);
        match response.await.and_then(|it| it.require_success()?.json()) {
            Ok(body) => Ok(body["data"]["rows"][0][0].as_u64()),
            Err(Error::UnexpectedStatus {
                status: 400 | 500, ..
            }) => Ok(None),
            Err(error) => Err(self.unknown(error)),
        }
    }

    /// Reads one number from `field` of the response.
    async fn fetch_count(&self, path: &str, field: &str) -> Result<u64, Unknown> {
        let count = self.get(&self.settings.address, path).await?[field].as_u64();
        count.ok_or_else(|| bad_response(format!("the response has no {field}")))
    }

    /// Counts the keys that have no TTL. The others can expire between any two counts.
    async fn count_keys(&self) -> Result<u64, Unknown> {
        let totals = "/api/v1/admin/database?local=true";
        if self.fetch_count(totals, "total_keys").await? == 0 {
            return Ok(0);
        }
        let keys = self.list_keys().await?;
        Ok(keys.length.unwrap_or(0).saturating_sub(keys.expiring))
    }

    async fn list_keys(&self) -> Result<Summary, Unknown> {
        let path = format!("/api/v1/kv/keys?limit={}", u32::MAX);
        field(&self.fetch_summary(&path, None).await?, "keys")
    }

    async fn count_documents(&self) -> Result<Items, Unknown> {
        let path = "/api/v1/documents/collections";
        named_counts(
            &self.get(&self.settings.address, path).await?,
            "document_count",
        )
    }

    async fn count_graph(&self) -> Result<Items, Unknown> {
        let graph = self.fetch_summary("/api/v1/graph/data", None).await?;
        let count = |part: &str| Ok((part.to_owned(), field(&graph, part)?.length.unwrap_or(0)));
        ["nodes", "edges"].into_iter().map(count).collect()
    }

    /// Counts the last 24 hours of each registered metric.
    async fn count_points(&self) -> Result<Items, Unknown> {
        let path = "/api/v1/timeseries/metrics";
        let metrics = self.get(&self.settings.address, path).await?;
        let metrics = metrics.as_array();
        let metrics =
            metrics.ok_or_else(|| bad_response("the response is not a list".to_owned()))?;
        let mut items = Items::new();
        for name in metrics.iter().filter_map(|metric| metric["name"].as_str()) {
            let query = json!({ "metric": name });
            let series = self
                .fetch_summary("/api/v1/timeseries/query", Some(&query))
                .await?;
            let points = field(&series, "points_returned")?.number;
            items.insert(name.to_owned(), points.unwrap_or(0));
        }
        Ok(items)
    }

    async fn get(&self, address: &str, path: &str) -> Result<Value, Unknown> {
        let response = self
            .send_with(Method::GET, address, path, with_count_options)
            .await;
        let body = response.and_then(|response| response.require_success()?.json());
        body.map_err(|error| self.unknown(error))
    }

    /// Sends a GET, or a POST of `body`, and summarizes a response of any size.
    async fn fetch_summary(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<BTreeMap<String, Summary>, Unknown> {
        let response = self.send_streaming(path, body).await;
        let response = response.map_err(|error| self.unknown(error))?;
        let summary = json_summary::summarize_response(response).await;
        summary.map_err(|detail| Unknown::NoResponse { detail })
    }

    fn unknown(&self, error: Error) -> Unknown {
        error.into_unknown(self.credentials().is_some())
    }

    /// Sends the request without reading the response body. An earlier request has logged in.
    async fn send_streaming(&self, path: &str, body: Option<&Value>) -> Result<Response, Error> {
        let address = &self.settings.address;
        let (client, url) = (self.client_for(address), self.url(address, path));
        let mut request = match body {
            Some(body) => client.post(&url).json(body),
            None => client.get(&url),
        };
        if let Some(token) = self.tokens().get(address) {
            request = request.bearer_auth(token.reveal());
        }
        let sent = with_count_options(request).timeout(BULK_TIMEOUT).send();
        let response = sent.await.map_err(|source| Error::NoResponse {
            url: url.clone(),
            source: source.without_url(),
        })?;
        match response.status() {
            status if status.is_success() => Ok(response),
            status => Err(Error::UnexpectedStatus {
                url,
                status: status.as_u16(),
            }),
        }
    }
}

pub(super) fn with_count_options(request: RequestBuilder) -> RequestBuilder {
    request
        .header("x-forwarded-for", next_forwarded_for())
        .timeout(COUNT_TIMEOUT)
}

/// Builds the request for a query on `TABLE` or `DATABASE/TABLE`. Returns `None` if the name cannot
/// be part of a statement, because Aegis does not accept quoted names.
fn select(columns: &str, name: &str) -> Option<Value> {
    let (database, table) = name.rsplit_once('/').unwrap_or(("default", name));
    let is_plain = table.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_plain
        .then(|| json!({ "sql": format!("SELECT {columns} FROM {table}"), "database": database }))
}

const fn bad_response(detail: String) -> Unknown {
    Unknown::BadResponse { detail }
}

fn field(fields: &BTreeMap<String, Summary>, name: &str) -> Result<Summary, Unknown> {
    let summary = fields.get(name).copied();
    summary.ok_or_else(|| bad_response(format!("the response has no {name}")))
}

/// Converts a JSON list of objects into a map from each object's `name` to the given count field.
fn named_counts(list: &Value, count_field: &str) -> Result<Items, Unknown> {
    let entry = |entry: &Value| {
        Some((
            entry["name"].as_str()?.to_owned(),
            entry[count_field].as_u64()?,
        ))
    };
    let items = list
        .as_array()
        .and_then(|list| list.iter().map(entry).collect());
    items.ok_or_else(|| {
        bad_response(format!(
            "the response is not a list of name and {count_field}"
        ))
    })
}

/// Percent-encodes a URL path segment.
fn encode_path_segment(segment: &str) -> String {
    let encoded: String = url::form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    encoded.replace('+', "%20")
}
