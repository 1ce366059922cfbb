//! Limits the length of each string in a JSON request body.
//!
//! Strings from requests are replicated, journaled and printed. Most have a stricter limit of their
//! own, and this one covers the rest.

use serde_json::{Map, Value};

use super::call::truncate_input;
use super::error::Problem;
use super::error_kind::Kind;
use super::state::BODY_MAX;

const STRING_SIZE_MAX: usize = 8_192;
/// The top-level fields that hold files or cached values.
const EXEMPT_FIELDS: [&str; 5] = ["ca", "files", "root", "rows", "value"];
/// The top-level fields that every handler parses into a bounded value, with an error code of its own.
const PARSED_FIELDS: [&str; 13] = [
    "after",
    "archive_sha256",
    "binary_url",
    "deadlines",
    "id",
    "keys",
    "nodes",
    "plan_id",
    "role",
    "sha256",
    "to",
    "ttl",
    "version",
];

/// Rejects a body with an overlong string. `path` is the request's path.
pub(super) fn check(path: &str, body: &[u8]) -> Result<(), Problem> {
    // Such a cluster-state backup is too large to parse twice.
    let is_large_backup = body.len() > BODY_MAX && path.ends_with("/records");
    if body.len() < STRING_SIZE_MAX || is_large_backup {
        return Ok(());
    }
    let fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    for (name, value) in &fields {
        let is_too_long = match name.as_str() {
            name if EXEMPT_FIELDS.contains(&name) || PARSED_FIELDS.contains(&name) => false,
            // Only this route parses them, as node names.
            "old" | "new" if path.ends_with("/cluster/replacements") => false,
            // The window's time zone is the only free text in a strategy.
            "strategy" if value.is_object() => value.get("window").is_some_and(has_long_string),
            _ => has_long_string(value),
        };
        if is_too_long {
            let name = truncate_input(name);
            let why = format!("a value of `{name}` exceeds the limit of {STRING_SIZE_MAX} bytes");
            return Err(Kind::MalformedBody.problem(why).help("use a shorter value"));
        }
    }
    Ok(())
}

fn has_long_string(value: &Value) -> bool {
    match value {
        Value::String(text) => text.len() > STRING_SIZE_MAX,
        Value::Array(items) => items.iter().any(has_long_string),
        Value::Object(fields) => fields.values().any(has_long_string),
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}
