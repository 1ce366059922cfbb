//! Limits the length of each list in a JSON request body.
//!
//! The state machine sees a command only after it has been replicated, and a large entry can delay
//! heartbeats until the leader is replaced. So lists are checked here, before the log.

use aegis_updates_model::base::limits::{CACHE_FLOORS_MAX, NODES_MAX};
use serde_json::{Map, Value};

use super::call::truncate_input;
use super::error::Problem;
use super::error_kind::Kind;
use super::state::BODY_MAX;

/// Rejects a body with an overlong list at any depth.
pub(super) fn check(body: &[u8]) -> Result<(), Problem> {
    // A route that accepts a larger body carries files or rows, which only their size limits.
    if body.len() > BODY_MAX {
        return Ok(());
    }
    let fields: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    for (name, value) in &fields {
        let limit = match name.as_str() {
            // A backup has as many rows as the tables that it was taken from.
            "rows" => continue,
            "keys" => CACHE_FLOORS_MAX,
            // Enough to name every node.
            _ => NODES_MAX,
        };
        let length = longest_list(value);
        if length > limit {
            let name = truncate_input(name);
            let why = format!("a list in `{name}` has {length} entries, but the limit is {limit}");
            return Err(Kind::TooManyNames.problem(why));
        }
    }
    Ok(())
}

fn longest_list(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(longest_list).fold(items.len(), usize::max),
        Value::Object(fields) => fields.values().map(longest_list).fold(0, usize::max),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}
