//! Serialization for everything that the crate stores or sends. It uses MessagePack with named
//! fields, so that members on different versions can read each other's records.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum nesting depth when decoding. Real records are a few levels deep. The decoder is
/// recursive, so unbounded nesting could overflow the stack and abort the process.
const NESTING_MAX: usize = 64;

/// Reserved up front, because an empty buffer would be reallocated six times before it holds a
/// typical record.
const INITIAL_CAPACITY: usize = 1_000;

/// Encodes with field names.
pub(crate) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    encode_into(&mut bytes, value)?;
    Ok(bytes)
}

/// Like `encode`, but reuses `bytes` and overwrites its contents.
pub(crate) fn encode_into<T: Serialize>(bytes: &mut Vec<u8>, value: &T) -> io::Result<()> {
    bytes.clear();
    bytes.reserve(INITIAL_CAPACITY);
    rmp_serde::encode::write_named(bytes, value).map_err(io::Error::other)
}

/// Decodes the output of `encode`. `what` names the record in the error message.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> io::Result<T> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(bytes);
    reader.set_max_depth(NESTING_MAX);
    T::deserialize(&mut reader).map_err(|error| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("failed to decode {what} ({} bytes): {error}", bytes.len()),
        )
    })
}

/// Serializes bytes as a byte string. serde's default is an array of integers, which is up to twice
/// as large.
pub(crate) mod bytes {
    use std::fmt;

    use serde::de::{SeqAccess, Visitor};
    use serde::{Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: From<Vec<u8>>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        deserializer.deserialize_byte_buf(BytesVisitor).map(T::from)
    }

    struct BytesVisitor;

    impl<'de> Visitor<'de> for BytesVisitor {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a byte string")
        }

        fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }

        fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Vec<u8>, E> {
            Ok(bytes)
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<u8>, A::Error> {
            let mut bytes = Vec::new();
            while let Some(byte) = seq.next_element()? {
                bytes.push(byte);
            }
            Ok(bytes)
        }
    }
}
