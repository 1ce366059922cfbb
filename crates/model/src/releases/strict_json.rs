//! Rejects ambiguous JSON. Signed JSON must mean the same to every parser, so it may not contain
//! duplicate keys or numbers that some parsers round.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Every integer up to this value is exactly representable as an `f64`.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

/// Deserializes successfully from any unambiguous JSON, and discards the content.
pub(crate) struct StrictJson;

impl<'de> Deserialize<'de> for StrictJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(StrictVisitor)
    }
}

struct StrictVisitor;

impl<'de> Visitor<'de> for StrictVisitor {
    type Value = StrictJson;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON with unique keys and exactly representable numbers")
    }

    fn visit_unit<E: Error>(self) -> Result<StrictJson, E> {
        Ok(StrictJson)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<StrictJson, E> {
        Ok(StrictJson)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<StrictJson, E> {
        Ok(StrictJson)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<StrictJson, E> {
        if number <= MAX_EXACT_INTEGER {
            Ok(StrictJson)
        } else {
            Err(E::custom(format!(
                "number {number} is too large to represent exactly"
            )))
        }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<StrictJson, E> {
        self.visit_u64(number.unsigned_abs())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<StrictJson, E> {
        if number.abs() <= MAX_EXACT_INTEGER as f64 {
            Ok(StrictJson)
        } else {
            Err(E::custom(format!(
                "number {number} is too large to represent exactly"
            )))
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<StrictJson, A::Error> {
        while items.next_element::<StrictJson>()?.is_some() {}
        Ok(StrictJson)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<StrictJson, A::Error> {
        let mut keys = BTreeSet::new();
        while let Some(key) = items.next_key::<String>()? {
            items.next_value::<StrictJson>()?;
            if let Some(duplicate) = keys.replace(key) {
                return Err(A::Error::custom(format!("duplicate key `{duplicate}`")));
            }
        }
        Ok(StrictJson)
    }
}

#[test]
fn ambiguous_json_is_rejected() {
    let parse = |text: &str| serde_json::from_str::<StrictJson>(text).map(drop);
    let plain = r#"{"a": [1, -2.5, null, true, {"a": "a", "b": 9007199254740992}]}"#;
    assert!(parse(plain).is_ok());
    for bad in [
        r#"{"a": 1, "a": 1}"#,
        r#"[{"x": {"a": 1, "b": 2, "a": 3}}]"#,
        // The same key in two spellings.
        r#"{"a": 1, "\u0061": 2}"#,
        "9007199254740993",
        "-9007199254740993",
        "1e300",
    ] {
        assert!(parse(bad).is_err(), "{bad}");
    }
    let deep = "[".repeat(1 << 20);
    assert!(parse(&deep).is_err());
}
