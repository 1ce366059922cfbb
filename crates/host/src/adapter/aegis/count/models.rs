//! The table of Aegis's stored models: how each is counted and listed, and where its files are. It
//! extends the form of the `http` adapter's inventory (`url`, `pointer`, `files`) with a listing.
//!
//! The vault is not in the table. It has no files worth restoring, because its key does not survive
//! a restart.

use aegis_updates_core::data::reading::Items;
use aegis_updates_core::data::unknown::Unknown;
use serde_json::Value;

use super::bad_response;
use crate::adapter::REPLICATED_MODEL;
use crate::adapter::aegis::TRIAL_USER;
use crate::adapter::aegis::documents::DOCUMENTS_MODEL;

pub(crate) struct Model {
    pub name: &'static str,
    /// Requested with GET. A binary that responds with 404 does not have the model.
    pub url: &'static str,
    pub pointer: Pointer,
    /// `None` if no GET request lists the records.
    pub listing: Option<Listing>,
    /// The paths in the data directory that hold the model.
    pub files: &'static [&'static str],
}

/// Where the response to a model's `url` has the counts.
pub(crate) enum Pointer {
    /// The name of each item, and a JSON pointer to its count.
    Numbers(&'static [(&'static str, &'static str)]),
    /// A JSON pointer to an array of objects, each with a `name` and its count in `field`.
    Named {
        array: &'static str,
        field: &'static str,
    },
    /// No route has a count, so the records are listed.
    Listed,
}

pub(crate) struct Listing {
    /// If it contains `{name}`, it is requested once for each item.
    pub url: &'static str,
    /// The fields of the response that hold records (empty for the response itself), each with the
    /// fields of a record that clients store. Versions add others to their responses.
    pub arrays: &'static [(&'static str, &'static [&'static str])],
    /// Normalizes a record, and returns whether it is counted and compared.
    pub select: Option<fn(&mut Value) -> bool>,
}

pub(crate) const MODELS: [&Model; 8] = [
    &SQL, &KEYS, &DOCUMENTS, &GRAPH, &SERIES, &USERS, &ROLES, &CONSENT,
];

/// The route covers only the default database. `tables` has the rest.
pub(crate) const SQL: Model = Model {
    name: REPLICATED_MODEL,
    url: "/api/v1/tables",
    pointer: Pointer::Named {
        array: "/tables",
        field: "row_count",
    },
    listing: None,
    files: &["databases", "wal"],
};

pub(crate) const KEYS: Model = Model {
    name: "keys",
    url: "/api/v1/admin/database?local=true",
    pointer: Pointer::Numbers(&[("keys", "/total_keys")]),
    listing: Some(Listing {
        url: "/api/v1/kv/keys?limit=4294967295",
        arrays: &[("keys", &["key", "value"])],
        // A key with a TTL can expire between any two counts.
        select: Some(|key| key["ttl"].is_null()),
    }),
    files: &["kv_store.json"],
};

pub(crate) const DOCUMENTS_URL: &str = "/api/v1/documents/collections/{name}/documents";
pub(crate) const DOCUMENTS: Model = Model {
    name: DOCUMENTS_MODEL,
    url: "/api/v1/documents/collections",
    pointer: Pointer::Named {
        array: "",
        field: "document_count",
    },
    listing: Some(Listing {
        url: DOCUMENTS_URL,
        arrays: &[("documents", &["id", "data"])],
        select: None,
    }),
    files: &["documents"],
};

pub(crate) const GRAPH: Model = Model::listed(
    "graph",
    Listing {
        url: "/api/v1/graph/data",
        arrays: &[
            ("nodes", &["id", "label", "properties"]),
            ("edges", &["id", "source", "target", "relationship"]),
        ],
        select: None,
    },
    &["graph_store.json"],
);

/// The route only names the registered metrics. `series` has the rest.
pub(crate) const SERIES: Model = Model {
    name: "timeseries",
    url: "/api/v1/timeseries/metrics",
    pointer: Pointer::Listed,
    listing: None,
    files: &["timeseries"],
};

pub(crate) const USERS: Model = Model::listed(
    "users",
    Listing {
        url: "/api/v1/admin/users",
        arrays: &[("", &["username", "email", "role", "mfa_enabled"])],
        select: Some(|user| user["username"] != TRIAL_USER),
    },
    &["users.json"],
);

pub(crate) const ROLES: Model = Model::listed(
    "roles",
    Listing {
        url: "/api/v1/admin/roles",
        arrays: &[("", &["name", "description", "permissions"])],
        select: Some(|role| {
            if let Some(Value::Array(permissions)) = role.get_mut("permissions") {
                permissions.sort_by_key(Value::to_string);
            }
            // Each start generates the built-in roles, and a version may redefine them.
            role["is_builtin"] != true
        }),
    },
    &["rbac.json"],
);

pub(crate) const CONSENT: Model = Model {
    name: "consent",
    url: "/api/v1/compliance/consent/stats",
    pointer: Pointer::Numbers(&[
        ("consent", "/total_records"),
        ("history", "/total_history_entries"),
        ("do not sell", "/do_not_sell_count"),
    ]),
    listing: None,
    files: &["consent.json"],
};

impl Model {
    const fn listed(name: &'static str, listing: Listing, files: &'static [&'static str]) -> Self {
        Self {
            name,
            url: listing.url,
            pointer: Pointer::Listed,
            listing: Some(listing),
            files,
        }
    }

    /// Extracts the counts from the response to `url`.
    pub(super) fn extract_counts(&self, response: &Value) -> Result<Items, Unknown> {
        let items = match self.pointer {
            Pointer::Numbers(pointers) => {
                let count = |&(item, pointer): &(&str, &str)| {
                    Some((item.to_owned(), response.pointer(pointer)?.as_u64()?))
                };
                pointers.iter().map(count).collect()
            }
            Pointer::Named { array, field } => {
                let count =
                    |it: &Value| Some((it["name"].as_str()?.to_owned(), it[field].as_u64()?));
                let entries = response.pointer(array).and_then(Value::as_array);
                entries.and_then(|entries| entries.iter().map(count).collect())
            }
            Pointer::Listed => None,
        };
        items.ok_or_else(|| bad_response(format!("the response has no count of {}", self.name)))
    }
}
