//! A test client and a background writer for the real Aegis database. They write numbered records
//! to each of its data models (SQL, key-value and so on), and read them back to check that none was
//! lost or changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_http_client as http_client;
use aegis_updates_http_client::TlsTrust;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The delay between two rounds of writes. Aegis accepts 100 replicated statements a minute, and
/// each node receives two of every three statements as replicas.
const WRITE_INTERVAL: Duration = Duration::from_millis(550);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Model {
    Sql,
    Keys,
    Documents,
    TimeSeries,
    Graph,
    Vault,
}

/// The models whose records survive a restart.
pub const STORED_MODELS: [Model; 5] = [
    Model::Sql,
    Model::Keys,
    Model::Documents,
    Model::TimeSeries,
    Model::Graph,
];

pub const ALL_MODELS: [Model; 6] = [
    Model::Sql,
    Model::Keys,
    Model::Documents,
    Model::TimeSeries,
    Model::Graph,
    Model::Vault,
];

/// Text that is part of every secret's value, and of nothing else.
pub const SECRET_MARKER: &str = "hush7f3a9c51";

/// The ids of the acknowledged writes.
pub type AcknowledgedIds = BTreeMap<Model, BTreeSet<u64>>;

/// A client of one Aegis node, or of the balancer.
#[derive(Clone)]
pub struct Client {
    pub address: String,
    pub token: Option<String>,
    /// Used instead of `token` behind a balancer.
    pub sessions: Option<Arc<super::sessions::Sessions>>,
}

impl Client {
    /// Returns a client without a login.
    pub fn new(address: String) -> Self {
        Self {
            address,
            token: None,
            sessions: None,
        }
    }

    /// Sends a request to a path below `/api/v1`, and returns the JSON body of a successful
    /// response.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, String> {
        let client = http_client::builder(TlsTrust::NoCertificates)
            .build()
            .unwrap();
        let mut request = client.request(method, format!("http://{}/api/v1/{path}", self.address));
        request = request
            .header("x-forwarded-for", "192.0.2.9")
            .timeout(Duration::from_secs(20));
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        if let Some(body) = body {
            request = request.json(&body);
        }
        let sent = match &self.sessions {
            Some(sessions) => sessions.send(request).await,
            None => request.send().await,
        };
        let response = sent.and_then(reqwest::Response::error_for_status);
        let response = response.map_err(|error| format!("{error:?}"))?;
        response.json().await.map_err(|error| error.to_string())
    }

    pub async fn get(&self, path: &str) -> Result<Value, String> {
        self.send(Method::GET, path, None).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        self.send(Method::POST, path, Some(body)).await
    }

    pub async fn sql(&self, statement: &str) -> Result<Value, String> {
        self.post("query", json!({ "sql": statement })).await
    }

    /// Writes the record `id` to this model.
    pub async fn write(&self, model: Model, id: u64) -> Result<Value, String> {
        let (name, text) = (id.to_string(), text(id));
        match model {
            Model::Sql => {
                self.sql(&format!("INSERT INTO items VALUES ({id}, '{text}')"))
                    .await
            }
            Model::Keys => {
                self.post("kv/keys", json!({ "key": name, "value": text }))
                    .await
            }
            Model::Documents => {
                self.post(
                    "documents/collections/items/documents",
                    json!({ "id": name, "document": { "text": text } }),
                )
                .await
            }
            Model::TimeSeries => {
                self.post(
                    "timeseries/write",
                    json!({ "metric": "items", "tags": { "id": name }, "value": id }),
                )
                .await
            }
            Model::Graph => {
                self.post(
                    "graph/nodes",
                    json!({ "label": name, "properties": { "text": text } }),
                )
                .await
            }
            Model::Vault => {
                self.send(
                    Method::PUT,
                    &format!("vault/secrets/{id}"),
                    Some(json!({ "value": secret(id) })),
                )
                .await
            }
        }
    }

    /// Returns the ids that this node holds. Panics on a wrong value or a duplicate.
    pub async fn read(&self, model: Model) -> BTreeSet<u64> {
        let get = async |path| self.get(path).await;
        // JSON pointers to the list of records, and to the ID and the value within a record.
        let (response, list_pointer, id, value) = match model {
            Model::Sql => (
                self.sql("SELECT * FROM items").await,
                "/data/rows",
                "/0",
                "/1",
            ),
            Model::Keys => (get("kv/keys?limit=100000").await, "/keys", "/key", "/value"),
            Model::Documents => (
                get("documents/collections/items/documents").await,
                "/documents",
                "/id",
                "/data/text",
            ),
            Model::TimeSeries => (
                self.post("timeseries/query", json!({ "metric": "items" }))
                    .await,
                "/series",
                "/tags/id",
                "/points/0/value",
            ),
            Model::Graph => (
                get("graph/data").await,
                "/nodes",
                "/label",
                "/properties/text",
            ),
            Model::Vault => return self.read_secrets().await,
        };
        let response = response.unwrap_or_else(|error| panic!("cannot read {model:?}: {error}"));
        let mut ids = BTreeSet::new();
        for record in response.pointer(list_pointer).unwrap().as_array().unwrap() {
            let id = record.pointer(id).unwrap();
            let id = id
                .as_u64()
                .unwrap_or_else(|| id.as_str().unwrap().parse().unwrap());
            let expected = if model == Model::TimeSeries {
                json!(id as f64)
            } else {
                json!(text(id))
            };
            assert_eq!(record.pointer(value), Some(&expected), "{model:?} {id}");
            let node = &self.address;
            assert!(ids.insert(id), "{model:?} {id} is stored twice on {node}");
        }
        ids
    }

    async fn read_secrets(&self) -> BTreeSet<u64> {
        let list = self.get("vault/secrets").await.unwrap();
        let mut ids = BTreeSet::new();
        for name in list["keys"].as_array().unwrap() {
            let id: u64 = name.as_str().unwrap().parse().unwrap();
            let stored = self.get(&format!("vault/secrets/{id}")).await.unwrap();
            assert_eq!(stored["value"], secret(id), "secret {id}");
            ids.insert(id);
        }
        ids
    }
}

/// Returns the value of the secret `id`. It has characters that an export must escape.
fn secret(id: u64) -> String {
    format!("{SECRET_MARKER}-{id} \"é\\\n")
}

/// Returns the value to store for `id`. It is repetitive, so that Aegis 0.3.0 compresses the
/// collection.
fn text(id: u64) -> String {
    format!("value-{id}-{}", "x".repeat(60))
}

/// A background task that writes to the given models until `finish` is called.
pub struct Traffic {
    written: Arc<Mutex<AcknowledgedIds>>,
    stop: CancellationToken,
    task: JoinHandle<Vec<String>>,
}

impl Traffic {
    pub fn start(client: Client, models: &[Model], first_id: u64) -> Self {
        let (written, stop) = (
            Arc::<Mutex<AcknowledgedIds>>::default(),
            CancellationToken::new(),
        );
        let (acknowledged, stopped, models) = (written.clone(), stop.clone(), models.to_vec());
        let task = tokio::spawn(async move {
            let mut failures = Vec::new();
            for id in (first_id..).take_while(|_| !stopped.is_cancelled()) {
                // Rotate the order, or the round-robin balancer would always send a model to the
                // same node.
                for model in models
                    .iter()
                    .cycle()
                    .skip(id as usize % models.len())
                    .take(models.len())
                {
                    match client.write(*model, id).await {
                        Ok(_) => drop(
                            acknowledged
                                .lock()
                                .unwrap()
                                .entry(*model)
                                .or_default()
                                .insert(id),
                        ),
                        Err(error) => failures.push(format!("{model:?} {id}: {error}")),
                    }
                }
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
            failures
        });
        Self {
            written,
            stop,
            task,
        }
    }

    /// Adds the acknowledged writes to `written`. Panics if a request failed.
    pub async fn finish(self, written: &mut AcknowledgedIds) {
        self.stop.cancel();
        assert_eq!(
            self.task.await.unwrap(),
            Vec::<String>::new(),
            "failed requests"
        );
        for (model, ids) in self.written.lock().unwrap().iter() {
            written.entry(*model).or_default().extend(ids);
        }
    }
}
