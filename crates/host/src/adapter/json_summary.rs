//! Counts and hashes a JSON response while it streams in, so memory does not grow with the data.
//!
//! Aegis lists records in hash-map order, which changes at every start. The digest therefore
//! ignores the order of object fields and of the outermost array on each path.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufReader, Read};

use aegis_updates_core::base::digest::Digest;
use axum::body::Bytes;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use tokio::runtime::Handle;

/// The digest of a JSON value, and the count that it represents, if any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub digest: Digest,
    /// The number of elements, if the value is an array.
    pub length: Option<u64>,
    /// The value itself, if it is a non-negative integer.
    pub number: Option<u64>,
    /// For an array, how many elements expire. For an object, 1 if it has a numeric `ttl`.
    pub expiring: u64,
}

/// Summarizes each field of the response's top-level object.
pub async fn summarize_response(
    response: reqwest::Response,
) -> Result<BTreeMap<String, Summary>, String> {
    let body = BlockingBody {
        response,
        runtime: Handle::current(),
        chunk: Bytes::new(),
    };
    let summarized = tokio::task::spawn_blocking(move || summarize_reader(BufReader::new(body)));
    summarized.await.map_err(|error| error.to_string())?
}

fn summarize_reader(reader: impl Read) -> Result<BTreeMap<String, Summary>, String> {
    let mut parser = serde_json::Deserializer::from_reader(reader);
    // The parser's own message could quote a stored value.
    let fields = parser.deserialize_map(TopLevelVisitor);
    fields.map_err(|_| "the response is incomplete or not a JSON object".to_owned())
}

/// Combines named digests by adding them as 256-bit integers, so their order does not matter.
#[derive(Default)]
pub struct UnorderedDigest([u8; 32]);

impl UnorderedDigest {
    pub fn add(&mut self, name: &str, digest: Digest) {
        let named = Digest::of(&[digest.as_bytes(), name.as_bytes()].concat());
        let mut carry = 0;
        for (sum, byte) in self.0.iter_mut().zip(named.as_bytes()) {
            // The low byte is this position's sum, and the high byte is the carry.
            [*sum, carry] = (u16::from(*sum) + u16::from(*byte) + u16::from(carry)).to_le_bytes();
        }
    }

    pub const fn digest(&self) -> Digest {
        Digest::from_bytes(self.0)
    }
}

/// Exposes an async response body as a blocking reader, for the JSON parser.
struct BlockingBody {
    response: reqwest::Response,
    runtime: Handle,
    chunk: Bytes,
}

impl Read for BlockingBody {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = self.runtime.block_on(self.response.chunk());
            match next.map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let length = self.chunk.len().min(buffer.len());
        self.chunk.split_to(length).as_ref().read(buffer)
    }
}

/// Visits the top-level object and summarizes each of its fields.
struct TopLevelVisitor;

impl<'de> Visitor<'de> for TopLevelVisitor {
    type Value = BTreeMap<String, Summary>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = BTreeMap::new();
        while let Some(name) = map.next_key()? {
            fields.insert(
                name,
                map.next_value_seed(NestedVisitor { in_array: false })?,
            );
        }
        Ok(fields)
    }
}

/// Visits any value below the top level.
#[derive(Clone, Copy)]
struct NestedVisitor {
    /// Whether an array encloses this value. If so, the order of its own elements matters.
    in_array: bool,
}

/// Hashes `bytes` with a type tag, so that values of different types get different digests.
fn tagged_summary(kind: u8, bytes: &[u8]) -> Summary {
    Summary {
        digest: Digest::of(&[&[kind], bytes].concat()),
        length: None,
        number: None,
        expiring: 0,
    }
}

impl<'de> DeserializeSeed<'de> for NestedVisitor {
    type Value = Summary;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Summary, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for NestedVisitor {
    type Value = Summary;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Summary, E> {
        Ok(tagged_summary(b'0', &[]))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Summary, E> {
        Ok(tagged_summary(b'b', &[u8::from(value)]))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Summary, E> {
        Ok(Summary {
            number: Some(value),
            ..tagged_summary(b'u', &value.to_le_bytes())
        })
    }

    fn visit_i64<E>(self, value: i64) -> Result<Summary, E> {
        Ok(tagged_summary(b'i', &value.to_le_bytes()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Summary, E> {
        Ok(tagged_summary(b'f', &value.to_le_bytes()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Summary, E> {
        Ok(tagged_summary(b's', value.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Summary, A::Error> {
        let (mut sum, mut length) = (UnorderedDigest::default(), 0_u64);
        let mut expiring = 0;
        while let Some(element) = elements.next_element_seed(Self { in_array: true })? {
            // In a nested array, hash each element with its index so that order matters.
            let position = self.in_array.then(|| length.to_string());
            sum.add(&position.unwrap_or_default(), element.digest);
            length += 1;
            expiring += element.expiring;
        }
        Ok(Summary {
            length: Some(length),
            expiring,
            ..tagged_summary(b'[', sum.digest().as_bytes())
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Summary, A::Error> {
        let mut sum = UnorderedDigest::default();
        let mut expires = false;
        while let Some(name) = map.next_key::<String>()? {
            let value = map.next_value_seed(self)?;
            expires |= name == "ttl" && value.number.is_some();
            sum.add(&name, value.digest);
        }
        Ok(Summary {
            expiring: u64::from(expires),
            ..tagged_summary(b'{', sum.digest().as_bytes())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(json: &str) -> Summary {
        summarize_reader(format!(r#"{{"records":{json}}}"#).as_bytes()).unwrap()["records"]
    }

    #[test]
    fn digest_ignores_record_order_and_nothing_else() {
        let original = records(r#"[{"id":1,"v":[1,2]},{"id":2,"v":"a"}]"#);
        assert_eq!(original.length, Some(2));
        assert_eq!(
            original,
            records(r#"[{"v":"a","id":2},{"id":1,"v":[1,2]}]"#)
        );
        for changed in [
            r#"[{"id":1,"v":[2,1]},{"id":2,"v":"a"}]"#,
            r#"[{"id":2,"v":[1,2]},{"id":1,"v":"a"}]"#,
            r#"[{"id":1,"v":[1,2]},{"id":2,"v":"b"}]"#,
        ] {
            assert_ne!(original.digest, records(changed).digest, "{changed}");
        }
    }

    #[test]
    fn parse_error_does_not_quote_the_response() {
        assert!(
            !summarize_reader(&br#""secret""#[..])
                .unwrap_err()
                .contains("secret")
        );
    }

    #[test]
    fn only_a_records_own_ttl_makes_it_expire() {
        let keys =
            r#"[{"ttl":60},{"ttl":null},{"ttl":null,"value":{"ttl":5}},{"value":[{"ttl":5}]}]"#;
        assert_eq!(records(keys).expiring, 1);
    }
}
