//! Request and response types for reading, writing and invalidating cached values.
//!
//! Each value is stored with a cache epoch, a version number that the caller chooses. An
//! invalidation raises a key's `floor`, which is the earliest epoch that may still be served.

use aegis_updates_model::base::base64::Base64;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::snapshots::epoch;
use crate::schema::CacheKey;

/// Percent-encodes `key` for use in a route's path.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn encode_key(key: &str) -> String {
    // Unencoded, these two keys would select the routes of the same names.
    match key {
        "events" => return "%65vents".to_owned(),
        "invalidations" => return "%69nvalidations".to_owned(),
        _ => {}
    }
    // Form encoding writes a space as `+`, but a path needs `%20`.
    let key = url::form_urlencoded::byte_serialize(key.as_bytes());
    key.collect::<String>().replace('+', "%20")
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutCacheValue {
    pub value: Base64,
    /// The cache epoch in which the value is valid.
    #[serde(deserialize_with = "epoch")]
    pub epoch: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Invalidate {
    /// The keys to invalidate. Defaults to all keys.
    #[serde(default)]
    #[schema(value_type = Vec<CacheKey>)]
    pub keys: Vec<String>,
    /// The earliest cache epoch whose values may still be served.
    #[serde(deserialize_with = "epoch")]
    pub epoch: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CachedValue {
    pub key: String,
    /// The cached value. Null if this member has no valid value for the key.
    pub value: Option<Base64>,
    /// The cache epoch that the value was stored with.
    pub epoch: Option<u64>,
    /// The earliest cache epoch whose values may still be served.
    pub floor: u64,
    /// The fraction of cache reads on this member that were hits.
    pub hit_ratio: f64,
}
