//! The table of Aegis's stored models, in the form of `database.inventory`. A binary that responds to
//! a model's `url` with 404 does not have that model.
//!
//! The vault is not in the table, because its secrets are carried instead of restored.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::adapter::inventory::Counter;

/// The models that every known version has.
pub(super) static ORIGINAL: LazyLock<BTreeMap<String, Counter>> = LazyLock::new(|| {
    parse(json!({
        // The route covers only the default database. `tables` has the rest.
        "sql": {
            "url": "/api/v1/tables", "pointer": "/tables", "item_pointer": "/row_count",
            "files": ["databases", "wal"],
        },
        "keys": {
            "url": "/api/v1/admin/database?local=true", "pointer": "/total_keys",
            "listing": {
                "url": "/api/v1/kv/keys?limit=4294967295",
                "records": { "keys": ["key", "value"] },
            },
            "files": ["kv_store.json"],
        },
        // Pages would not help, because Aegis copies the whole collection for each one.
        "documents": {
            "url": "/api/v1/documents/collections", "pointer": "", "item_pointer": "/document_count",
            "listing": { "url": super::models::DOCUMENTS_URL, "records": { "documents": ["id", "data"] } },
            "files": ["documents"],
        },
        "graph": {
            "url": "/api/v1/graph/data", "pointer": "",
            "listing": {
                "url": "/api/v1/graph/data",
                "records": {
                    "nodes": ["id", "label", "properties"],
                    "edges": ["id", "source", "target", "relationship"],
                },
            },
            "files": ["graph_store.json"],
        },
        // The route only names the registered metrics. `series` has the rest.
        "timeseries": { "url": "/api/v1/timeseries/metrics", "pointer": "", "files": ["timeseries"] },
        "users": {
            "url": "/api/v1/admin/users", "pointer": "",
            "listing": {
                "url": "/api/v1/admin/users",
                "records": { "": ["username", "email", "role", "mfa_enabled"] },
            },
            "files": ["users.json"],
        },
        "roles": {
            "url": "/api/v1/admin/roles", "pointer": "",
            "listing": {
                "url": "/api/v1/admin/roles",
                "records": { "": ["name", "description", "permissions"] },
            },
            "files": ["rbac.json"],
        },
        "consent": {
            "url": "/api/v1/compliance/consent/stats", "pointer": "/total_records",
            "files": ["consent.json"],
        },
    }))
});

/// The models that Aegis 0.5.0 added. They are handled exactly like an operator's.
pub(super) static ADDED: LazyLock<BTreeMap<String, Counter>> = LazyLock::new(|| {
    parse(json!({
        "vectors": {
            "url": "/api/v1/vector/collections", "pointer": "/collections",
            "item_url": "/api/v1/vector/collections/{name}", "item_pointer": "/count",
            "files": ["vectors.ncb"],
        },
        "fulltext": {
            "url": "/api/v1/fts/indexes", "pointer": "/indexes",
            "item_url": "/api/v1/fts/indexes/{name}", "item_pointer": "/documents",
            "files": ["fulltext.ncb"],
        },
        "geo": {
            "url": "/api/v1/geo/collections", "pointer": "/collections",
            "item_url": "/api/v1/geo/collections/{name}", "item_pointer": "/count",
            "listing": {
                "url": "/api/v1/geo/collections/{name}/bbox",
                "body": { "min_lat": -90, "min_lon": -180, "max_lat": 90, "max_lon": 180 },
                "records": { "hits": ["id", "lat", "lon", "metadata"] },
            },
            "files": ["geo.ncb"],
        },
        "columnar": {
            "url": "/api/v1/columnar/tables", "pointer": "/tables",
            "item_url": "/api/v1/columnar/tables/{name}", "item_pointer": "/rows",
            "listing": { "url": "/api/v1/columnar/tables/{name}/scan", "body": {}, "records": { "rows": [] } },
            "files": ["columnar.ncb"],
        },
        "objects": {
            "url": "/api/v1/objects/buckets", "pointer": "/buckets",
            "item_url": "/api/v1/objects/buckets/{name}", "item_pointer": "/objects",
            "listing": {
                "url": "/api/v1/objects/buckets/{name}/objects",
                "records": { "objects": ["key", "size", "content_type", "etag", "metadata"] },
            },
            "files": ["objects.ncb"],
        },
        "widecolumn": {
            "url": "/api/v1/widecolumn/tables", "pointer": "/tables",
            "item_url": "/api/v1/widecolumn/tables/{name}", "item_pointer": "/rows",
            "listing": {
                "url": "/api/v1/widecolumn/tables/{name}/scan", "body": {}, "page_by": "key",
                "records": { "rows": ["key", "columns", "timestamps"] },
            },
            "files": ["widecolumn.ncb"],
        },
        "ledger": {
            "url": "/api/v1/ledger/ledgers", "pointer": "/ledgers",
            "item_url": "/api/v1/ledger/ledgers/{name}", "item_pointer": "/entries",
            "listing": {
                "url": "/api/v1/ledger/ledgers/{name}/entries", "page_by": "seq",
                "records": { "entries": ["seq", "timestamp", "payload", "prev_hash", "hash"] },
            },
            "files": ["ledger.ncb"],
        },
    }))
});

fn parse(table: Value) -> BTreeMap<String, Counter> {
    // The tables are constants, and the unit tests parse both.
    serde_json::from_value(table).expect("the built-in models are well-formed")
}
