//! A client of one Aegis node. It distinguishes a refused write from one whose outcome is unknown,
//! and an empty dataset from one that could not be read.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_testbed::http_client::{self, Connection};
use http_body_util::Full;
use serde_json::{Value, json};

pub const USER: &str = "admin";
pub const FIRST_PASSWORD: &str = "First-password-41";
pub const SECOND_PASSWORD: &str = "Second-password-42";
const TIMEOUT: Duration = Duration::from_secs(10);

/// A table, collection or other set of records that the workload writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dataset {
    Orders,
    /// A table that is emptied again and again. Each node has its own.
    Jobs,
    /// A table in a second SQL database.
    Shop,
    Keys,
    Documents,
    Graph,
    TimeSeries,
    /// The vault, which Aegis forgets at every restart.
    Secrets,
}

impl Dataset {
    /// The datasets that Aegis reads from its files. Seeds draw from this list, so a change to it
    /// changes every round.
    pub const STORED: [Self; 7] = [
        Self::Orders,
        Self::Jobs,
        Self::Shop,
        Self::Keys,
        Self::Documents,
        Self::Graph,
        Self::TimeSeries,
    ];

    pub fn all() -> impl Iterator<Item = Self> {
        Self::STORED.into_iter().chain([Self::Secrets])
    }

    /// Returns the name that `--accept-loss` takes.
    pub fn model(self) -> &'static str {
        match self {
            Self::Orders | Self::Jobs | Self::Shop => "sql",
            Self::Keys => "keys",
            Self::Documents => "documents",
            Self::Graph => "graph",
            Self::TimeSeries => "timeseries",
            Self::Secrets => "vault",
        }
    }
}

/// A write to one record. The number identifies the value.
#[derive(Debug, Clone, Copy)]
pub enum Write {
    Insert(u64),
    Update(u64),
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The request had no effect.
    Refused,
    /// The request may have had an effect.
    Broken,
    /// The request may have an effect even after later requests.
    TimedOut,
}

/// Records by ID. The value is `None` if it is not one that a client could have written.
pub type Records = BTreeMap<u64, Option<u64>>;

pub struct Client {
    node: usize,
    address: String,
    token: Option<String>,
    requests: u64,
    /// Whether Aegis may send this client's SQL writes to its peers.
    pub replicate: bool,
}

impl Client {
    pub fn new(node: usize, address: String) -> Self {
        Self {
            node,
            address,
            token: None,
            requests: 0,
            replicate: false,
        }
    }

    pub async fn create_datasets(&mut self, nodes: usize) -> Result<(), Failure> {
        let jobs = (0..nodes).map(|node| (Dataset::Jobs, format!("jobs{node}")));
        let others = [Dataset::Orders, Dataset::Shop].map(|dataset| (dataset, self.table(dataset)));
        for (dataset, table) in jobs.chain(others) {
            let statement = format!("CREATE TABLE {table} (id INT, note TEXT)");
            self.change(query(dataset, statement)).await?;
        }
        self.change(post("documents/collections", json!({ "name": "items" })))
            .await?;
        let metric = json!({ "name": "items", "metric_type": "gauge" });
        self.change(post("timeseries/metrics", metric))
            .await
            .map(drop)
    }

    /// Sets `SECOND_PASSWORD`, and creates the user if there is none.
    pub async fn change_login(&mut self) -> Result<(), Failure> {
        let user = json!({
            "username": USER, "password": SECOND_PASSWORD, "email": "admin@example.com", "role": "admin",
        });
        if self
            .change(put(&format!("admin/users/{USER}"), user.clone()))
            .await
            .is_err()
        {
            self.change(post("admin/users", user)).await?;
        }
        Ok(())
    }

    pub async fn write(&mut self, dataset: Dataset, id: u64, write: Write) -> Result<(), Failure> {
        let table = self.table(dataset);
        let documents = "documents/collections/items/documents";
        let request = match (dataset, write) {
            (Dataset::Keys, Write::Insert(value) | Write::Update(value)) => post(
                "kv/keys",
                json!({ "key": id.to_string(), "value": text(value) }),
            ),
            (Dataset::Keys, Write::Delete) => delete(&format!("kv/keys/{id}")),
            (Dataset::Documents, Write::Insert(value)) => post(
                documents,
                json!({ "id": id.to_string(), "document": { "note": text(value) } }),
            ),
            (Dataset::Documents, Write::Update(value)) => put(
                &format!("{documents}/{id}"),
                json!({ "document": { "note": text(value) } }),
            ),
            (Dataset::Documents, Write::Delete) => delete(&format!("{documents}/{id}")),
            (Dataset::Graph, Write::Insert(value)) => post(
                "graph/nodes",
                json!({ "label": id.to_string(), "properties": { "note": text(value) } }),
            ),
            (Dataset::Graph, Write::Delete) => {
                let node = self.graph_node_id(id).await.ok_or(Failure::Refused)?;
                delete(&format!("graph/nodes/{node}"))
            }
            (Dataset::TimeSeries, Write::Insert(value)) => post(
                "timeseries/write",
                json!({ "metric": "items", "tags": { "id": id.to_string() }, "value": value }),
            ),
            (Dataset::Secrets, Write::Insert(value) | Write::Update(value)) => put(
                &format!("vault/secrets/{id}"),
                json!({ "value": text(value) }),
            ),
            (Dataset::Secrets, Write::Delete) => delete(&format!("vault/secrets/{id}")),
            (Dataset::Graph | Dataset::TimeSeries, _) => return Err(Failure::Refused),
            (_, Write::Insert(value)) => query(
                dataset,
                format!("INSERT INTO {table} VALUES ({id}, '{}')", text(value)),
            ),
            (_, Write::Update(value)) => query(
                dataset,
                format!(
                    "UPDATE {table} SET note = '{}' WHERE id = {id}",
                    text(value)
                ),
            ),
            (_, Write::Delete) => query(dataset, format!("DELETE FROM {table} WHERE id = {id}")),
        };
        let response = self.change(request).await?;
        if response["data"]["rows_affected"] == 0 {
            return Err(Failure::Refused);
        }
        Ok(())
    }

    /// Returns the dataset's records, or `None` if the database did not respond to the request.
    pub async fn read(&mut self, dataset: Dataset) -> Option<Records> {
        // JSON pointers to the list of records, and to the ID and the value within a record.
        let (request, list, id, value) = match dataset {
            Dataset::Secrets => return self.read_secrets().await,
            Dataset::Keys => (get("kv/keys?limit=1000000"), "/keys", "/key", "/value"),
            Dataset::Documents => (
                get("documents/collections/items/documents"),
                "/documents",
                "/id",
                "/data/note",
            ),
            Dataset::Graph => (get("graph/data"), "/nodes", "/label", "/properties/note"),
            Dataset::TimeSeries => (
                post("timeseries/query", json!({ "metric": "items" })),
                "/series",
                "/tags/id",
                "/points/0/value",
            ),
            Dataset::Orders | Dataset::Jobs | Dataset::Shop => {
                let statement = format!("SELECT id, note FROM {}", self.table(dataset));
                (query(dataset, statement), "/data/rows", "/0", "/1")
            }
        };
        let (_, response) = self.send(&request).await.ok()?;
        // Aegis reports a missing table only as a failed query.
        if response["error"]
            .as_str()
            .is_some_and(|error| error.starts_with("Query "))
        {
            return Some(Records::new());
        }
        let records = response.pointer(list)?.as_array()?.iter();
        let parse = |record: &Value| {
            let id = record.pointer(id)?;
            let id = id.as_u64().or_else(|| id.as_str()?.parse().ok())?;
            Some((id, record.pointer(value).and_then(parse_value)))
        };
        Some(records.filter_map(parse).collect())
    }

    async fn read_secrets(&mut self) -> Option<Records> {
        let (_, list) = self.send(&get("vault/secrets")).await.ok()?;
        let mut records = Records::new();
        for name in list["keys"].as_array()? {
            let id: u64 = name.as_str()?.parse().ok()?;
            let (_, secret) = self.send(&get(&format!("vault/secrets/{id}"))).await.ok()?;
            // A listed secret has no value only if the database has restarted since.
            records.insert(id, parse_value(secret.get("value")?));
        }
        Some(records)
    }

    fn table(&self, dataset: Dataset) -> String {
        match dataset {
            Dataset::Jobs => format!("jobs{}", self.node),
            Dataset::Shop => "sales".to_owned(),
            _ => "orders".to_owned(),
        }
    }

    async fn graph_node_id(&mut self, id: u64) -> Option<String> {
        let (_, graph) = self.send(&get("graph/data")).await.ok()?;
        let label = id.to_string();
        let node = graph["nodes"]
            .as_array()?
            .iter()
            .find(|node| node["label"] == label)?;
        Some(node["id"].as_str()?.to_owned())
    }

    async fn change(&mut self, request: Request) -> Result<Value, Failure> {
        match self.send(&request).await? {
            (200..300, response) => Ok(response),
            (400..500, _) => Err(Failure::Refused),
            _ => Err(Failure::Broken),
        }
    }

    /// Sends the request, and logs in first if the database requires it.
    async fn send(&mut self, request: &Request) -> Result<(u16, Value), Failure> {
        let response = self.exchange(request).await?;
        if response.0 != 401 {
            return Ok(response);
        }
        for password in [FIRST_PASSWORD, SECOND_PASSWORD] {
            let login = post(
                "auth/login",
                json!({ "username": USER, "password": password }),
            );
            let (_, session) = self.exchange(&login).await.map_err(|_| Failure::Refused)?;
            if let Some(token) = session["token"].as_str() {
                self.token = Some(token.to_owned());
                return self.exchange(request).await;
            }
        }
        Err(Failure::Refused)
    }

    async fn exchange(&mut self, request: &Request) -> Result<(u16, Value), Failure> {
        // Aegis limits the requests per client address, so this client stands for many.
        self.requests += 1;
        let mut builder = hyper::Request::builder()
            .method(request.method)
            .uri(format!("/api/v1/{}", request.path))
            .header("host", &self.address)
            .header("connection", "close")
            .header("content-type", "application/json")
            .header(
                "x-forwarded-for",
                format!("192.0.2.{}", self.requests % 250),
            );
        if let Some(token) = &self.token {
            builder = builder.header("authorization", format!("Bearer {token}"));
        }
        if !self.replicate {
            builder = builder.header("x-aegis-replicated", "true");
        }
        let body = request
            .body
            .as_ref()
            .map(Value::to_string)
            .unwrap_or_default();
        let request = builder.body(Full::from(body)).unwrap();
        let connection = Connection::connect(&self.address, TIMEOUT).await;
        let mut connection = connection.map_err(|_| Failure::Refused)?;
        match connection.send(request, TIMEOUT).await {
            Ok(response) => {
                let body = serde_json::from_slice(response.body()).unwrap_or_default();
                Ok((response.status().as_u16(), body))
            }
            Err(http_client::Error::Timeout { .. }) => Err(Failure::TimedOut),
            Err(_) => Err(Failure::Broken),
        }
    }
}

struct Request {
    method: &'static str,
    /// Relative to `/api/v1/`.
    path: String,
    body: Option<Value>,
}

fn request(method: &'static str, path: &str, body: Option<Value>) -> Request {
    let path = path.to_owned();
    Request { method, path, body }
}

fn get(path: &str) -> Request {
    request("GET", path, None)
}

fn post(path: &str, body: Value) -> Request {
    request("POST", path, Some(body))
}

fn put(path: &str, body: Value) -> Request {
    request("PUT", path, Some(body))
}

fn delete(path: &str) -> Request {
    request("DELETE", path, None)
}

fn query(dataset: Dataset, statement: String) -> Request {
    let database = (dataset == Dataset::Shop).then_some("shop");
    post("query", json!({ "sql": statement, "database": database }))
}

/// Returns the text to store. It is repetitive, so that Aegis 0.3.0 compresses the collection.
fn text(value: u64) -> String {
    format!("{value} {}", "x".repeat(60))
}

fn parse_value(stored: &Value) -> Option<u64> {
    let Some(stored) = stored.as_str() else {
        return stored.as_f64().map(|number| number.round() as u64);
    };
    let value = stored.split(' ').next()?.parse().ok()?;
    (stored == text(value)).then_some(value)
}
