//! Rejects ambiguous JSON. Signed JSON must mean the same to every parser, so it may not contain
//! duplicate keys or numbers that some parsers round.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Every integer up to this value is exactly representable as an `f64`.
const EXACT_MAX: u64 = 1 << 53;

/// Deserializes successfully from any unambiguous JSON, and discards the content.
pub struct Exact;

impl<'de> Deserialize<'de> for Exact {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(Reading)
    }
}

struct Reading;

impl<'de> Visitor<'de> for Reading {
    type Value = Exact;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON with unique keys and exactly representable numbers")
    }

    fn visit_unit<E: Error>(self) -> Result<Exact, E> {
        Ok(Exact)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Exact, E> {
        Ok(Exact)
    }

    fn visit_str<E: Error>(self, _: &str) -> Result<Exact, E> {
        Ok(Exact)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Exact, E> {
        if number <= EXACT_MAX {
            Ok(Exact)
        } else {
            Err(E::custom(format!(
                "number {number} is too large to represent exactly"
            )))
        }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Exact, E> {
        self.visit_u64(number.unsigned_abs())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Exact, E> {
        if number.abs() <= EXACT_MAX as f64 {
            Ok(Exact)
        } else {
            Err(E::custom(format!(
                "number {number} is too large to represent exactly"
            )))
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Exact, A::Error> {
        while all.next_element::<Exact>()?.is_some() {}
        Ok(Exact)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut all: A) -> Result<Exact, A::Error> {
        let mut keys = BTreeSet::new();
        while let Some(key) = all.next_key::<String>()? {
            all.next_value::<Exact>()?;
            if let Some(twice) = keys.replace(key) {
                return Err(A::Error::custom(format!("duplicate key `{twice}`")));
            }
        }
        Ok(Exact)
    }
}

#[test]
fn what_two_readers_would_read_differently_is_refused() {
    let reads = |text: &str| serde_json::from_str::<Exact>(text).map(drop);
    let plain = r#"{"a": [1, -2.5, null, true, {"a": "a", "b": 9007199254740992}]}"#;
    assert!(reads(plain).is_ok());
    for bad in [
        r#"{"a": 1, "a": 1}"#,
        r#"[{"x": {"a": 1, "b": 2, "a": 3}}]"#,
        // The same key in two spellings.
        r#"{"a": 1, "\u0061": 2}"#,
        "9007199254740993",
        "-9007199254740993",
        "1e300",
    ] {
        assert!(reads(bad).is_err(), "{bad}");
    }
    let deep = "[".repeat(1 << 20);
    assert!(reads(&deep).is_err());
}
