//! Counts and hashes the data of an Aegis database server through its HTTP API, so that an update
//! can verify that a restart lost no records. Also checks whether peers can replicate to the
//! server.
//!
//! The data is grouped into models: `sql`, `keys`, `documents`, `graph`, `timeseries` and `vault`.
//! An inventory holds the record counts of each model.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use reqwest::{Method, RequestBuilder, Response, StatusCode};
use serde_json::{Value, json};

use super::Aegis;
use crate::adapter::json_summary::{Summary, UnorderedDigest};
use crate::adapter::{Error, REPLICATED_MODEL, json_summary, request};
use crate::inventory::{Count, Inventory, Items};

/// A count can wait for a lock while the server saves a large model.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For responses that contain the records themselves.
const BULK_TIMEOUT: Duration = Duration::from_secs(300);
const TABLES_PATH: &str = "/api/v1/tables";

/// Tells the operator which data the inventory of an Aegis server never covers.
pub const LIMITS: &str = "Aegis does not store streams or transit keys, so every restart loses them. Not \
                          checked: SQL databases other than the default one, and unregistered time series";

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

/// Returns the paths in the data directory that hold a model. The vault has none worth restoring,
/// because its key does not survive a restart.
pub fn model_files(model: &str) -> &'static [&'static str] {
    match model {
        REPLICATED_MODEL => &["databases", "wal"],
        "keys" => &["kv_store.json"],
        "documents" => &["documents"],
        "graph" => &["graph_store.json"],
        "timeseries" => &["timeseries"],
        _ => &[],
    }
}

impl Aegis {
    /// Counts every model. A model that cannot be counted carries the reason.
    pub async fn inventory(&self) -> Inventory {
        let (sql, keys, documents, vault) = tokio::join!(
            self.count_table_rows(&self.settings.address),
            self.fetch_count("/api/v1/admin/database?local=true", "total_keys", "keys"),
            self.count_documents(),
            self.fetch_count("/api/v1/vault/status", "secret_count", "vault"),
        );
        let exact = |items: Result<Items, String>| items.map_or_else(Count::Unknown, Count::Exact);
        let counts = [
            (REPLICATED_MODEL, sql),
            ("keys", keys),
            ("documents", documents),
            ("vault", vault),
        ];
        let counts = counts.map(|(model, items)| (model.to_owned(), exact(items)));
        let mut inventory = Inventory(counts.into());
        // A server that fails all the cheap requests is not sent the expensive ones.
        if inventory.is_usable() {
            let points = self.count_points().await;
            let points = points.map_or_else(Count::Unknown, Count::Approximate);
            inventory.0.insert("timeseries".to_owned(), points);
            inventory
                .0
                .insert("graph".to_owned(), exact(self.count_graph().await));
        }
        inventory
    }

    /// Checks with one cheap request that the server can be counted.
    pub async fn probe_inventory(&self) -> Result<(), String> {
        let counted = self.count_documents().await;
        counted.map(drop).map_err(|_| "failed to list the database's collections; if it requires a login, set `database.credentials_file`".to_owned())
    }

    /// Returns the row counts of the server at `address`.
    pub async fn count_table_rows(&self, address: &str) -> Result<Items, String> {
        let response = self.get(address, TABLES_PATH).await?;
        named_counts(&response["tables"], "row_count")
    }

    /// Whether peers can replicate to this server. They use plain HTTP and never log in.
    pub async fn accepts_replication(&self) -> bool {
        let url = self.url(&self.settings.address, TABLES_PATH);
        let request = with_count_options(self.client.get(&url));
        let response = request::send(request, &url).await;
        self.scheme == "http" && response.is_ok_and(|response| response.status.is_success())
    }

    /// Hashes every record of a model. Returns an error if the API does not expose all of them.
    pub async fn content_digest(&self, model: &str, data_dir: &Path) -> Result<Digest, String> {
        let mut sum = UnorderedDigest::default();
        match model {
            "keys" => {
                let path = format!("/api/v1/kv/keys?limit={}", u32::MAX);
                sum.add(
                    "",
                    field(&self.fetch_summary(&path, None).await?, "keys")?.digest,
                );
            }
            "graph" => {
                let graph = self.fetch_summary("/api/v1/graph/data", None).await?;
                for part in ["nodes", "edges"] {
                    sum.add(part, field(&graph, part)?.digest);
                }
            }
            "documents" => {
                for name in self.count_documents().await?.keys() {
                    let path = format!(
                        "/api/v1/documents/collections/{}/documents",
                        encode_path_segment(name)
                    );
                    sum.add(
                        name,
                        field(&self.fetch_summary(&path, None).await?, "documents")?.digest,
                    );
                }
            }
            REPLICATED_MODEL if has_only_default_database(data_dir) => {
                for name in self.count_table_rows(&self.settings.address).await?.keys() {
                    // The name becomes part of a statement, and Aegis does not accept quoted names.
                    if !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
                        return Err(format!("table {name} cannot be queried"));
                    }
                    let query = json!({ "sql": format!("SELECT * FROM {name}") });
                    let rows = self.fetch_summary("/api/v1/query", Some(&query)).await?;
                    sum.add(name, field(&rows, "data")?.digest);
                }
            }
            _ => return Err(format!("the API does not list all of {model}")),
        }
        Ok(sum.digest())
    }

    /// Reads one number from `field` of the response, and returns it as the count of `item`.
    async fn fetch_count(&self, path: &str, field: &str, item: &str) -> Result<Items, String> {
        let count = self.get(&self.settings.address, path).await?[field].as_u64();
        let count = count.ok_or_else(|| format!("the response has no {field}"))?;
        Ok([(item.to_owned(), count)].into())
    }

    async fn count_documents(&self) -> Result<Items, String> {
        let path = "/api/v1/documents/collections";
        named_counts(
            &self.get(&self.settings.address, path).await?,
            "document_count",
        )
    }

    async fn count_graph(&self) -> Result<Items, String> {
        let graph = self.fetch_summary("/api/v1/graph/data", None).await?;
        let count = |part: &str| Ok((part.to_owned(), field(&graph, part)?.length.unwrap_or(0)));
        ["nodes", "edges"].into_iter().map(count).collect()
    }

    /// Counts the last 24 hours of each registered metric.
    async fn count_points(&self) -> Result<Items, String> {
        let path = "/api/v1/timeseries/metrics";
        let metrics = self.get(&self.settings.address, path).await?;
        let metrics = metrics.as_array().ok_or("the response is not a list")?;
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

    async fn get(&self, address: &str, path: &str) -> Result<Value, String> {
        let response = self
            .send_with(Method::GET, address, path, with_count_options)
            .await;
        let body = response.and_then(|response| response.require_success()?.json());
        body.map_err(|error| error.to_string())
    }

    /// Sends a GET, or a POST of `body`, and summarizes a response of any size.
    async fn fetch_summary(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<BTreeMap<String, Summary>, String> {
        let response = self.send_streaming(path, body).await;
        json_summary::summarize_response(response.map_err(|error| error.to_string())?).await
    }

    /// Sends the request without reading the response body. After a 401, logs in and retries once.
    async fn send_streaming(&self, path: &str, body: Option<&Value>) -> Result<Response, Error> {
        let address = &self.settings.address;
        let url = self.url(address, path);
        let send = async || {
            let mut request = match body {
                Some(body) => self.client.post(&url).json(body),
                None => self.client.get(&url),
            };
            if let Some(token) = self.tokens().get(address) {
                request = request.bearer_auth(token.reveal());
            }
            let sent = with_count_options(request)
                .timeout(BULK_TIMEOUT)
                .send()
                .await;
            sent.map_err(|source| Error::NoResponse {
                url: url.clone(),
                source: source.without_url(),
            })
        };
        let mut response = send().await?;
        if let (StatusCode::UNAUTHORIZED, Some(credentials)) =
            (response.status(), &self.credentials)
        {
            let token = self.log_in(address, credentials).await?;
            self.tokens().insert(address.clone(), token);
            response = send().await?;
        }
        match response.status() {
            status if status.is_success() => Ok(response),
            status => Err(Error::UnexpectedStatus {
                url,
                status: status.as_u16(),
            }),
        }
    }
}

fn with_count_options(request: RequestBuilder) -> RequestBuilder {
    request
        .header("x-forwarded-for", next_forwarded_for())
        .timeout(COUNT_TIMEOUT)
}

fn field(fields: &BTreeMap<String, Summary>, name: &str) -> Result<Summary, String> {
    let summary = fields.get(name).copied();
    summary.ok_or_else(|| format!("the response has no {name}"))
}

/// Converts a JSON list of objects into a map from each object's `name` to the given count field.
fn named_counts(list: &Value, count_field: &str) -> Result<Items, String> {
    let entry = |entry: &Value| {
        Some((
            entry["name"].as_str()?.to_owned(),
            entry[count_field].as_u64()?,
        ))
    };
    let items = list
        .as_array()
        .and_then(|list| list.iter().map(entry).collect());
    items.ok_or_else(|| format!("the response is not a list of name and {count_field}"))
}

/// Percent-encodes a URL path segment.
fn encode_path_segment(segment: &str) -> String {
    let encoded: String = url::form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    encoded.replace('+', "%20")
}

/// Whether `default` is the only SQL database. The API lists only that database's tables, but a
/// restore replaces all databases.
fn has_only_default_database(data_dir: &Path) -> bool {
    let files = std::fs::read_dir(data_dir.join("databases"));
    files.is_ok_and(|mut files| {
        files.all(|file| file.is_ok_and(|file| file.file_name() == "default.json"))
    })
}
