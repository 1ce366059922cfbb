//! Parses the `strategy` object of a plan request, which controls how nodes are updated, and its
//! nested `deadlines` object, which holds the timeouts.
//!
//! Both arrive as raw JSON, so that shorthand can be rewritten before they are deserialized.

use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::max_unavailable::{AtOnce, Share};
use aegis_updates_model::plans::strategy::Strategy;
use serde_json::Value;

use crate::http::call::{Call, duration, malformed_body};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;

/// Parses a strategy. If `max_unavailable` is a share of the cluster, it is converted to a number
/// of nodes.
pub(crate) async fn strategy(call: &Call, mut input: Value) -> Result<Strategy, Problem> {
    if let Some(Value::String(text)) = input.get("max_unavailable") {
        let malformed = |why| {
            let message = format!("strategy field `max_unavailable`: {why}");
            Kind::MalformedBody.problem(message)
        };
        let share: Share = text.parse().map_err(malformed)?;
        let node_count = call.read().await?.state.nodes.len();
        input["max_unavailable"] = AtOnce::Share(share).resolve(node_count).into();
    }
    if let Ok(defaults) = serde_json::to_value(Strategy::default()) {
        check_durations(&defaults, &input)?;
    }
    serde_json::from_value(input).map_err(|error| malformed_body(&error))
}

/// Applies a partial `deadlines` object to a plan's current deadlines. Omitted fields keep their
/// values.
pub(crate) fn merge_deadlines(current: &Deadlines, input: Value) -> Result<Deadlines, Problem> {
    let mut merged = serde_json::to_value(current).unwrap_or_default();
    check_durations(&merged, &input)?;
    match (&mut merged, input) {
        (Value::Object(merged), Value::Object(input)) => merged.extend(input),
        (merged, input) => *merged = input,
    }
    serde_json::from_value(merged).map_err(|error| malformed_body(&error))
}

/// Validates every field whose default is a duration, so that a bad value gets the
/// `malformed_duration` code and the field's name.
fn check_durations(defaults: &Value, input: &Value) -> Result<(), Problem> {
    let (Value::Object(defaults), Value::Object(input)) = (defaults, input) else {
        return Ok(());
    };
    for (name, value) in input {
        match defaults.get(name) {
            Some(Value::String(default)) if duration(default).is_ok() => {
                let text = value
                    .as_str()
                    .map_or_else(|| value.to_string(), str::to_owned);
                duration(&text).map_err(|mut problem| {
                    let error = &mut problem.body.error;
                    *error = format!("strategy field `{name}`: {error}");
                    problem
                })?;
            }
            Some(inner) => check_durations(inner, value)?,
            None => {}
        }
    }
    Ok(())
}
