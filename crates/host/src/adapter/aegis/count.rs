//! Counts the data of an Aegis database server through its HTTP API, so that an update can verify
//! that a restart lost no records. Also checks whether peers can replicate to the server.
//!
//! The data is grouped into models, which are those in `MODEL_FILES` and the vault. `survey` adds
//! what only the files show.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use aegis_updates_core::data::carry::SETTINGS;
use aegis_updates_core::data::reading::{Count, Items, Reading};
use aegis_updates_core::data::unknown::Unknown;
use reqwest::{Method, RequestBuilder, Response};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::vault::VAULT_MODEL;
use super::{Aegis, TRIAL_USER};
use crate::adapter::{Error, REPLICATED_MODEL, json_stream, request};

/// A count can wait for a lock while the server saves a large model, and a login hashes a password.
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// For responses that contain the records themselves.
const BULK_TIMEOUT: Duration = Duration::from_secs(300);
const TABLES_PATH: &str = "/api/v1/tables";
pub(super) const KEYS_PATH: &str = "/api/v1/kv/keys?limit=4294967295";
pub(super) const GRAPH_PATH: &str = "/api/v1/graph/data";
pub(super) const SERIES_PATH: &str = "/api/v1/timeseries/query";

/// The paths in the data directory that hold each model. The vault has none worth restoring,
/// because its key does not survive a restart.
pub(crate) const MODEL_FILES: [(&str, &[&str]); 8] = [
    (REPLICATED_MODEL, &["databases", "wal"]),
    ("keys", &["kv_store.json"]),
    ("documents", &["documents"]),
    ("graph", &["graph_store.json"]),
    ("timeseries", &["timeseries"]),
    ("users", &["users.json"]),
    ("roles", &["rbac.json"]),
    ("consent", &["consent.json"]),
];

#[derive(Deserialize)]
struct Key {
    ttl: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Series {
    points: Vec<IgnoredAny>,
}

/// Returns the next value for `X-Forwarded-For`.
///
/// Aegis allows 100 SQL requests a minute for each value of this header, and replication between
/// peers does not set it. The daemon's requests rotate through an address range that is reserved
/// for documentation. They therefore do not use up the peers' allowance, and rarely reach the limit
/// themselves.
pub(crate) fn next_forwarded_for() -> String {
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
        let (sql, keys, vault, graph, points, users, roles, consent) = tokio::join!(
            self.count_table_rows(&self.settings.address),
            self.count_keys(),
            self.vault_status(),
            self.count_graph(),
            self.count_points(),
            self.list_users(),
            self.list_custom_roles(),
            self.count_consent(),
        );
        let single = |item: &str, count| Count::Exact([(item.to_owned(), count)].into());
        let mut reading = Reading::default();
        if matches!(consent, Ok((_, true))) {
            reading.unsaved.insert("consent".to_owned());
        }
        for (model, count) in [
            (REPLICATED_MODEL, sql.map(Count::Exact)),
            ("keys", keys.map(|count| single("keys", count))),
            ("documents", documents.map(Count::Exact)),
            (VAULT_MODEL, vault.map(|it| Count::Exact(it.items()))),
            ("graph", graph.map(Count::Exact)),
            ("timeseries", points.map(Count::Approximate)),
            ("users", users.map(|it| single("users", it.len() as u64))),
            ("roles", roles.map(|it| single("roles", it.len() as u64))),
            ("consent", consent.map(|(counts, _)| Count::Exact(counts))),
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

    /// Names the kinds of data that the server has, that every restart loses, and whose loss needs no
    /// consent. `is_carried` tells whether the host exports what it can.
    pub async fn forgotten(&self, is_carried: bool) -> Vec<String> {
        let has = async |path, pointer| {
            let response = self.call(Method::GET, path, None).await;
            response.is_ok_and(|it| it.pointer(pointer).is_some())
        };
        let has_secrets = self
            .vault_status()
            .await
            .is_ok_and(|it| it.secret_count > 0);
        let shield = self.read_shield().await;
        let loses_shield = match &shield {
            Ok(shield) => !is_carried && !shield.is_default(),
            Err(why) => *why != Unknown::NotCountable && !why.is_interruption(),
        };
        let kinds = [
            ("streams", has("/api/v1/streaming/channels", "/0").await),
            (
                "erasure certificates",
                has("/api/v1/compliance/certificates", "/certificates/0").await,
            ),
            ("the vault's audit log", has_secrets),
            ("old versions of secrets", has_secrets),
            (SETTINGS, loses_shield),
        ];
        let found = kinds.into_iter().filter(|(_, is_found)| *is_found);
        found.map(|(kind, _)| kind.to_owned()).collect()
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
        let response = self.stream(KEYS_PATH, None).await?;
        let add = |count: &mut u64, key: Key| *count += u64::from(key.ttl.is_none());
        let [count] = json_stream::fold(response, [("keys", 0)], add).await?;
        Ok(count)
    }

    pub(super) async fn list_users(&self) -> Result<Vec<Value>, Unknown> {
        let mut users = self.list("/api/v1/admin/users").await?;
        users.retain(|user| user["username"] != TRIAL_USER);
        Ok(users)
    }

    /// Omits the roles that each start generates, and that a version may redefine.
    pub(super) async fn list_custom_roles(&self) -> Result<Vec<Value>, Unknown> {
        let mut roles = self.list("/api/v1/admin/roles").await?;
        roles.retain(|role| role["is_builtin"] != true);
        Ok(roles)
    }

    /// Also returns whether a record has a custom purpose. Aegis cannot serialize one, and then saves
    /// no consent records at all.
    async fn count_consent(&self) -> Result<(Items, bool), Unknown> {
        let totals = self
            .call(Method::GET, "/api/v1/compliance/consent/stats", None)
            .await?;
        let items = [
            ("consent", "total_records"),
            ("history", "total_history_entries"),
            ("do not sell", "do_not_sell_count"),
        ];
        let count = |(item, field): (&str, &str)| Some((item.to_owned(), totals[field].as_u64()?));
        let counts: Option<Items> = items.into_iter().map(count).collect();
        let mut purposes = totals["consents_by_purpose"]
            .as_object()
            .into_iter()
            .flatten();
        let has_custom = purposes.any(|(purpose, _)| purpose.starts_with("custom"));
        counts
            .map(|counts| (counts, has_custom))
            .ok_or_else(|| bad_response("the response has no totals of consent records".to_owned()))
    }

    pub(super) async fn count_documents(&self) -> Result<Items, Unknown> {
        let path = "/api/v1/documents/collections";
        named_counts(
            &self.get(&self.settings.address, path).await?,
            "document_count",
        )
    }

    async fn count_graph(&self) -> Result<Items, Unknown> {
        let response = self.stream(GRAPH_PATH, None).await?;
        let add = |count: &mut u64, _: IgnoredAny| *count += 1;
        let [nodes, edges] = json_stream::fold(response, [("nodes", 0), ("edges", 0)], add).await?;
        Ok([("nodes".to_owned(), nodes), ("edges".to_owned(), edges)].into())
    }

    /// Counts the last 24 hours of each registered metric.
    async fn count_points(&self) -> Result<Items, Unknown> {
        let metrics = self.list("/api/v1/timeseries/metrics").await?;
        let mut items = Items::new();
        for name in metrics.iter().filter_map(|metric| metric["name"].as_str()) {
            let query = json!({ "metric": name });
            let response = self.stream(SERIES_PATH, Some(&query)).await?;
            let add = |count: &mut u64, series: Series| *count += series.points.len() as u64;
            let [points] = json_stream::fold(response, [("series", 0)], add).await?;
            items.insert(name.to_owned(), points);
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

    async fn list(&self, path: &str) -> Result<Vec<Value>, Unknown> {
        match self.call(Method::GET, path, None).await? {
            Value::Array(list) => Ok(list),
            _ => Err(bad_response("the response is not a list".to_owned())),
        }
    }

    /// Sends a request with a short response to the local server.
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Unknown> {
        let customize = |request| match body {
            Some(body) => with_count_options(request).json(body),
            None => with_count_options(request),
        };
        let response = self
            .send_with(method, &self.settings.address, path, customize)
            .await;
        response
            .and_then(|it| it.require_success()?.json())
            .map_err(|error| match error {
                // The login works, but its role may not use this route.
                Error::UnexpectedStatus { status: 403, .. } => bad_response(error.to_string()),
                error => self.unknown(error),
            })
    }

    /// Sends a GET, or a POST of `body`, whose response may have any size.
    pub(super) async fn stream(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Unknown> {
        let response = self.send_streaming(path, body).await;
        response.map_err(|error| self.unknown(error))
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
                quote: String::new(),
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
pub(super) fn select(columns: &str, name: &str) -> Option<Value> {
    let (database, table) = name.rsplit_once('/').unwrap_or(("default", name));
    let is_plain = table.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    is_plain
        .then(|| json!({ "sql": format!("SELECT {columns} FROM {table}"), "database": database }))
}

pub(super) const fn bad_response(detail: String) -> Unknown {
    Unknown::BadResponse { detail }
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
pub(super) fn encode_path_segment(segment: &str) -> String {
    let encoded: String = url::form_urlencoded::byte_serialize(segment.as_bytes()).collect();
    encoded.replace('+', "%20")
}
