//! Builds the requests that clients send. `routes` checks them against the list of Aegis's routes.

use serde_json::{Value, json};

use super::client::FIRST_PASSWORD;
use super::dataset::Dataset;
use super::ledger::Write;
use super::script::Feature;

const DOCUMENTS: &str = "documents/collections/items/documents";
/// The graph's first node, at which all edges start and end.
const HUB: &str = "hub:1";
/// The most rows that one `SELECT` returns.
const ROW_LIMIT: usize = 100_000;
const DAY_SECONDS: u64 = 86_400;
/// The size of the keys on a host with little space.
pub const BALLAST_SIZE: u64 = 6 << 20;

#[derive(Debug)]
pub struct Request {
    pub method: &'static str,
    /// Relative to `/api/v1/`.
    pub path: String,
    /// Null if the request has no body.
    pub body: Value,
}

/// Creates the empty dataset on one node.
pub fn create(dataset: Dataset) -> Vec<Request> {
    let table = |name: &str| format!("CREATE TABLE {name} (id INT, note TEXT)");
    let migrate = |statements: &[&str]| vec![local_query(dataset, &statements.join("; "))];
    match dataset {
        Dataset::Orders | Dataset::Shop | Dataset::Jobs => migrate(&[&table(&dataset.name())]),
        Dataset::Renamed => migrate(&[&table("draft"), "ALTER TABLE draft RENAME TO renamed"]),
        Dataset::Archive => migrate(&[&table("archive"), &pad("archive", ROW_LIMIT)]),
        Dataset::Accounts => migrate(&[
            "CREATE TABLE accounts (id INT, note TEXT, old INT, spare INT)",
            "ALTER TABLE accounts RENAME COLUMN old TO newer",
            "ALTER TABLE accounts DROP COLUMN spare",
            "ALTER TABLE accounts ADD COLUMN extra INT",
            "ALTER TABLE accounts ALTER COLUMN extra SET DEFAULT 1",
            "CREATE INDEX by_id ON accounts (id)",
            "CREATE INDEX by_note ON accounts (note)",
            "DROP INDEX by_note",
            &table("scratch"),
            "INSERT INTO scratch SELECT id, note FROM accounts",
            "BEGIN; DELETE FROM scratch; ROLLBACK",
            "DROP TABLE scratch",
        ]),
        Dataset::Documents => ["items", "empty"]
            .map(|name| post("documents/collections", json!({ "name": name })))
            .into(),
        Dataset::Edges => vec![post(
            "graph/nodes",
            json!({ "label": "hub", "properties": {} }),
        )],
        Dataset::TimeSeries => vec![post(
            "timeseries/metrics",
            json!({ "name": dataset.name() }),
        )],
        Dataset::Users => vec![
            post("admin/users", user("guest", FIRST_PASSWORD)),
            put("admin/users/guest", json!({ "role": "viewer" })),
            delete("admin/users/guest"),
        ],
        _ => Vec::new(),
    }
}

/// Creates the state of a feature that no dataset covers. `now` is in Unix seconds.
pub fn prepare(feature: Feature, now: u64) -> Vec<Request> {
    match feature {
        // Every second, the only point of a metric leaves the 24 hours that a query returns.
        Feature::AgeingPoints => Vec::from_iter((2..50).flat_map(|second| {
            let (name, timestamp) = (format!("meter_{second}"), now - DAY_SECONDS + second);
            [
                post("timeseries/metrics", json!({ "name": name })),
                post(
                    "timeseries/write",
                    json!({ "metric": name, "value": 1.5, "timestamp": timestamp }),
                ),
            ]
        })),
        Feature::ExpiringKeys => vec![post(
            "kv/keys",
            json!({ "key": "session", "value": 1, "ttl": 10 }),
        )],
        Feature::LittleSpace => {
            let value = "b".repeat(BALLAST_SIZE as usize);
            vec![post("kv/keys", json!({ "key": "ballast", "value": value }))]
        }
        Feature::LongStatements => {
            let statement = format!("CREATE TABLE numbers (id INT); {}", pad("numbers", 200));
            vec![local_query(Dataset::Jobs, &statement)]
        }
        Feature::TransitKey => vec![post("vault/transit/keys", json!({ "name": "cards" }))],
        Feature::ShieldAndStreams => {
            let mut requests = vec![
                put("shield/policy", json!({ "sql_injection_enabled": false })),
                post("streaming/channels", json!({ "id": "events" })),
                post(
                    "streaming/publish",
                    json!({ "channel": "events", "event_type": "created", "source": "shop", "data": 1 }),
                ),
            ];
            for (list, network) in [
                ("shield/blocked", "198.51.100"),
                ("shield/allowlist", "203.0.113"),
            ] {
                requests.extend(
                    [1, 2].map(|host| post(list, json!({ "ip": format!("{network}.{host}") }))),
                );
                requests.push(delete(&format!("{list}/{network}.2")));
            }
            requests
        }
        _ => Vec::new(),
    }
}

/// Returns the request for a write, or `None` if clients make no such write. If Aegis has several
/// routes for it, `variant` selects one.
pub fn write(dataset: Dataset, id: &str, write: Write, variant: u64) -> Option<Request> {
    use Write::{Delete, Insert, Update};
    let (name, note) = (dataset.name(), write.value().map(text));
    let is_even = variant.is_multiple_of(2);
    let document = json!({ "id": id, "document": { "user_id": id, "note": note } });
    Some(match (dataset, write) {
        (Dataset::Keys, Delete) => delete(&format!("kv/keys/0{id}")),
        (Dataset::Keys, _) => post("kv/keys", json!({ "key": format!("0{id}"), "value": note })),
        (Dataset::Documents, Insert(_)) => post(DOCUMENTS, document),
        (Dataset::Documents, Update(_)) => {
            let method = if is_even { "PUT" } else { "PATCH" };
            request(method, &format!("{DOCUMENTS}/{id}"), document)
        }
        (Dataset::Documents, Delete) if is_even => delete(&format!("{DOCUMENTS}/{id}")),
        (Dataset::Documents, Delete) => {
            // Without a scope, an erasure empties the tables of the default database.
            let scope = json!({ "type": "specific_collections", "collections": ["items"] });
            let body =
                json!({ "subject_id": id, "requestor": "shop", "reason": "asked", "scope": scope });
            request("DELETE", &format!("compliance/data-subject/{id}"), body)
        }
        (Dataset::Graph, Insert(_)) => post(
            "graph/nodes",
            json!({ "label": id, "properties": { "note": note } }),
        ),
        (Dataset::Graph, Delete) => delete(&format!("graph/nodes/{id}")),
        (Dataset::Edges, Insert(_)) => post(
            "graph/edges",
            json!({ "source": HUB, "target": HUB, "relationship": id }),
        ),
        (Dataset::TimeSeries, Insert(value)) => post(
            "timeseries/write",
            json!({ "metric": name, "tags": { "id": id }, "value": value }),
        ),
        (Dataset::Readings, Insert(value)) => post(
            "timeseries/write",
            json!({ "metric": name, "value": value }),
        ),
        (Dataset::Secrets, Delete) => delete(&format!("vault/secrets/{name}{id}")),
        (Dataset::Secrets | Dataset::Certificates, Insert(_) | Update(_)) => put(
            &format!("vault/secrets/{name}{id}"),
            json!({ "value": note }),
        ),
        (Dataset::Users, Insert(_)) => post("admin/users", user(id, FIRST_PASSWORD)),
        (Dataset::Roles, Insert(_)) => post(
            "admin/roles",
            json!({ "name": id, "description": note, "permissions": ["data_select"] }),
        ),
        (Dataset::Roles, Delete) => delete(&format!("admin/roles/{id}")),
        (Dataset::Consent, Insert(_)) => consent(id, "do_not_sell"),
        (Dataset::Consent, Delete) if is_even => delete(&format!("compliance/consent/{id}")),
        (Dataset::Consent, Delete) => request(
            "DELETE",
            &format!("compliance/consent/{id}/do_not_sell"),
            json!({}),
        ),
        (Dataset::Settings, Insert(value)) => put(
            "admin/settings",
            json!({
                "session_timeout_minutes": value, "replication_factor": 3, "retention_days": 30,
                "auto_backups_enabled": true, "backup_schedule": "0 2 * * *", "tls_enabled": false,
                "auth_required": true, "require_2fa": false, "audit_logging_enabled": true,
            }),
        ),
        (Dataset::Orders | Dataset::Shop, _) => query(dataset, &statement(dataset, id, write)),
        // After a restart, a transaction does not see the rows that earlier transactions inserted.
        (Dataset::Accounts, Insert(_)) => query(
            dataset,
            &format!("BEGIN; {}; COMMIT", statement(dataset, id, write)),
        ),
        (Dataset::Jobs, _) if is_even => {
            let params = [id.parse::<u64>().ok()?];
            post(
                "query",
                json!({ "sql": statement(dataset, "$1", write), "params": params }),
            )
        }
        (Dataset::Jobs | Dataset::Accounts | Dataset::Archive | Dataset::Renamed, _) => {
            local_query(dataset, &statement(dataset, id, write))
        }
        _ => return None,
    })
}

/// Returns a write to `Jobs` that takes effect only after about a second of other work.
pub fn long_statement(id: &str, write: Write) -> Request {
    let work = "SELECT a.id FROM numbers a CROSS JOIN numbers b WHERE a.id < 0; ".repeat(100);
    query(
        Dataset::Jobs,
        &(work + &statement(Dataset::Jobs, id, write)),
    )
}

/// Returns the request that lists the dataset, and JSON pointers to the records in its response, and
/// to the ID and the value within a record.
pub fn list(dataset: Dataset) -> (Request, [&'static str; 3]) {
    let name = dataset.name();
    let points = || post("timeseries/query", json!({ "metric": name }));
    match dataset {
        Dataset::Keys => (
            get("kv/keys?limit=1000000&prefix=0"),
            ["/keys", "/key", "/value"],
        ),
        Dataset::Documents => (get(DOCUMENTS), ["/documents", "/id", "/data/note"]),
        Dataset::Graph => (get("graph/data"), ["/nodes", "/label", "/properties/note"]),
        Dataset::Edges => (
            get("graph/data"),
            ["/edges", "/relationship", "/relationship"],
        ),
        Dataset::TimeSeries => (points(), ["/series", "/tags/id", "/points/0/value"]),
        Dataset::Readings => (points(), ["/series/0/points", "/value", "/value"]),
        Dataset::Secrets | Dataset::Certificates => (get("vault/secrets"), ["/keys", "", "/value"]),
        Dataset::Users => (get("admin/users"), ["", "/username", "/username"]),
        Dataset::Roles => (get("admin/roles"), ["", "/name", "/description"]),
        Dataset::Consent => (get("compliance/do-not-sell"), ["", "", ""]),
        Dataset::Settings => (get("admin/settings"), ["/session_timeout_minutes", "", ""]),
        Dataset::Orders
        | Dataset::Shop
        | Dataset::Jobs
        | Dataset::Accounts
        | Dataset::Archive
        | Dataset::Renamed => {
            let statement = format!("SELECT id, note FROM {name} WHERE id > 0");
            (query(dataset, &statement), ["/data/rows", "/0", "/1"])
        }
    }
}

/// Writes a database backup, before which Aegis saves its time series.
pub fn backup() -> Request {
    post("admin/backup", json!({ "encrypt": false }))
}

/// Rewrites the time-series blocks in a form that only 0.3.0 reads.
pub fn compress() -> Request {
    post("admin/compress", json!({}))
}

pub fn consent(subject: &str, purpose: &str) -> Request {
    post(
        "compliance/consent",
        json!({ "subject_id": subject, "purpose": purpose, "granted": true }),
    )
}

pub fn user(name: &str, password: &str) -> Value {
    let email = format!("{name}@example.com");
    json!({ "username": name, "password": password, "email": email, "role": "admin" })
}

/// Returns the text to store. It is repetitive, so that Aegis 0.3.0 compresses the collection.
pub fn text(value: u64) -> String {
    format!("{value} {}", "x".repeat(60))
}

fn statement(dataset: Dataset, id: &str, write: Write) -> String {
    let (table, note) = (dataset.name(), write.value().map(text).unwrap_or_default());
    match write {
        Write::Insert(_) => format!("INSERT INTO {table} (id, note) VALUES ({id}, '{note}')"),
        Write::Update(_) => format!("UPDATE {table} SET note = '{note}' WHERE id = {id}"),
        Write::Delete => format!("DELETE FROM {table} WHERE id = {id}"),
    }
}

fn pad(table: &str, rows: usize) -> String {
    format!(
        "INSERT INTO {table} (id) VALUES {}",
        vec!["(0)"; rows].join(",")
    )
}

fn database(dataset: Dataset) -> Option<String> {
    (dataset.files() != Dataset::Orders.files()).then(|| dataset.name())
}

pub fn query(dataset: Dataset, statement: &str) -> Request {
    post(
        "query",
        json!({ "sql": statement, "database": database(dataset) }),
    )
}

/// Uses the query builder, whose statements Aegis never replicates.
fn local_query(dataset: Dataset, statement: &str) -> Request {
    post(
        "query-builder/execute",
        json!({ "query": statement, "database": database(dataset) }),
    )
}

fn request(method: &'static str, path: &str, body: Value) -> Request {
    let path = path.to_owned();
    Request { method, path, body }
}

pub fn get(path: &str) -> Request {
    request("GET", path, Value::Null)
}

pub fn post(path: &str, body: Value) -> Request {
    request("POST", path, body)
}

pub fn put(path: &str, body: Value) -> Request {
    request("PUT", path, body)
}

fn delete(path: &str) -> Request {
    request("DELETE", path, Value::Null)
}
