//! A test of a value in a response, as written in the `condition` of an endpoint.

use anyhow::{Context as _, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Compares the value at `pointer` with a constant, another value or a range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Condition {
    /// A JSON pointer (RFC 6901) into the response. Defaults to the whole text.
    #[serde(default)]
    pub pointer: String,
    pub equals: Option<Value>,
    /// A JSON pointer to another value in the same response.
    pub equals_pointer: Option<String>,
    pub at_most: Option<u64>,
    pub at_least: Option<u64>,
    /// The result if there is no value at `pointer`. By default, the result is unknown.
    pub if_missing: Option<bool>,
}

impl Condition {
    /// Returns what is wrong with the condition, if anything.
    pub(super) fn problem(&self) -> Option<&'static str> {
        let comparisons = [
            self.equals.is_some(),
            self.equals_pointer.is_some(),
            self.is_range(),
        ];
        let mut pointers = [&self.pointer].into_iter().chain(&self.equals_pointer);
        if comparisons.into_iter().filter(|is_set| *is_set).count() != 1 {
            Some(
                "needs exactly one of `equals`, `equals_pointer` and a range (`at_least`, `at_most`)",
            )
        } else if pointers.any(|pointer| !is_pointer(pointer)) {
            Some("needs JSON pointers that start with a slash")
        } else {
            None
        }
    }

    const fn is_range(&self) -> bool {
        self.at_least.is_some() || self.at_most.is_some()
    }

    /// Returns whether `response` meets the condition. Fails if a value is missing, because the
    /// result is then unknown.
    pub(super) fn holds(&self, response: &Value) -> anyhow::Result<bool> {
        let value = match text_at(response, &self.pointer) {
            Ok(value) => value,
            Err(why) => return self.if_missing.ok_or(why),
        };
        if self.is_range() {
            let number: f64 = value
                .parse()
                .map_err(|_| anyhow!("{} is not a number", self.pointer))?;
            // Some databases report an unknown lag as -1.
            let (least, most) = (self.at_least.unwrap_or(0), self.at_most.unwrap_or(u64::MAX));
            return Ok((least as f64..=most as f64).contains(&number));
        }
        let expected = match &self.equals_pointer {
            Some(pointer) => Some(text_at(response, pointer)?),
            None => self.equals.as_ref().map(text),
        };
        Ok(expected == Some(value))
    }
}

pub(crate) fn is_pointer(text: &str) -> bool {
    text.is_empty() || text.starts_with('/')
}

/// Whether `pointer` is set and leads to `true`.
pub(super) fn is_true(response: &Value, pointer: Option<&str>) -> bool {
    pointer.is_some_and(|pointer| text_at(response, pointer).is_ok_and(|it| it == "true"))
}

/// Returns the value at `pointer` as text. A null counts as missing.
pub(super) fn text_at(response: &Value, pointer: &str) -> anyhow::Result<String> {
    let value = response.pointer(pointer).filter(|value| !value.is_null());
    value
        .map(text)
        .with_context(|| format!("there is no value at {pointer}"))
}

/// Values are compared as text, because APIs often quote booleans and large numbers.
fn text(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn missing_values_are_unknown_and_quotes_are_ignored() {
        let response = json!({ "up": "true", "id": "7", "leader": 7, "lag": "12", "none": null, "unknown": -1 });
        for (condition, expected) in [
            (json!({ "pointer": "/up", "equals": true }), Some(true)),
            (json!({ "pointer": "/up", "equals": "false" }), Some(false)),
            (
                json!({ "pointer": "/id", "equals_pointer": "/leader" }),
                Some(true),
            ),
            (
                json!({ "pointer": "/id", "equals_pointer": "/lag" }),
                Some(false),
            ),
            (
                json!({ "pointer": "/none", "equals_pointer": "/none" }),
                None,
            ),
            (
                json!({ "pointer": "/id", "equals_pointer": "/absent" }),
                None,
            ),
            (json!({ "pointer": "/lag", "at_most": 12 }), Some(true)),
            (json!({ "pointer": "/lag", "at_most": 11 }), Some(false)),
            (json!({ "pointer": "/lag", "at_least": 12 }), Some(true)),
            (json!({ "pointer": "/lag", "at_least": 13 }), Some(false)),
            (
                json!({ "pointer": "/none", "equals": 1, "if_missing": true }),
                Some(true),
            ),
            (json!({ "pointer": "/up", "at_most": 11 }), None),
            (json!({ "pointer": "/unknown", "at_most": 11 }), Some(false)),
        ] {
            let condition: Condition = from_value(condition).unwrap();
            assert_eq!(condition.problem(), None);
            assert_eq!(condition.holds(&response).ok(), expected, "{condition:?}");
        }
    }

    #[test]
    fn incomplete_or_ambiguous_condition_is_rejected() {
        for condition in [
            json!({ "pointer": "/up" }),
            json!({ "pointer": "up", "equals": 1 }),
            json!({ "pointer": "/up", "equals": 1, "at_most": 1 }),
        ] {
            assert!(
                from_value::<Condition>(condition)
                    .unwrap()
                    .problem()
                    .is_some()
            );
        }
    }
}
