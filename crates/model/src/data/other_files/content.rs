//! Summarizes the content of a database file whose format the host does not know. The data checks
//! compare two summaries to see whether the file's data has changed, or has been wiped out.
//!
//! A plain hash would not work, because a database that saves a hash map writes the same data in a
//! different order each time. The summary therefore uses counts and sums, which do not depend on
//! the order.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::base::digest::Digest;

/// A file up to this size may hold no records: only a format's header, a timestamp or a compressed empty
/// list.
const HEADER_BYTES_MAX: u64 = 48;
/// A new layout or a compaction may shrink a file, or the number of values in a JSON file, by up to this
/// factor without losing data.
const LAYOUT_FACTOR: u64 = 4;
/// Better compression may shrink a binary file by up to this factor without losing data.
const CODEC_FACTOR: u64 = 10;

/// A file's size, and the summary of its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Content {
    bytes: u64,
    pub(super) measure: Measure,
}

/// The summary of a file's data. Two files with equal measures are assumed to hold the same data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Measure {
    /// The file has no bytes, has only zero bytes, or is JSON that holds no data. See `measure_object`.
    Empty,
    /// `fields` counts the scalars directly in the outermost object. They are not hashed, because
    /// one may be the time of the save. `values` counts the nested scalars, and `checksum` sums
    /// their hashes.
    Json {
        fields: u64,
        values: u64,
        checksum: u64,
    },
    /// A format other than JSON. `first_byte` serves as the format's magic number.
    Opaque {
        first_byte: u8,
        bytes: u64,
        checksum: u64,
    },
}

impl Content {
    /// Summarizes a file with these bytes.
    pub fn of(text: &[u8]) -> Self {
        let bytes = text.len() as u64;
        let measure = match serde_json::from_slice(text) {
            Ok(Value::Object(object)) => measure_object(&object),
            Ok(array @ Value::Array(_)) => measure_json(0, vec![&array]),
            _ if text.iter().all(|byte| *byte == 0) => Measure::Empty,
            // Such a small file may be a timestamp that changes at each save, so only its size is
            // recorded.
            _ if bytes <= HEADER_BYTES_MAX => return Self::opaque(0, bytes, 0),
            _ => {
                let byte_sum = text.iter().copied().map(u64::from).sum();
                return Self::opaque(text[0], bytes, byte_sum);
            }
        };
        Self { bytes, measure }
    }

    /// Describes a file that is not parsed. `checksum` must change when its data does.
    pub const fn opaque(first_byte: u8, bytes: u64, checksum: u64) -> Self {
        let measure = Measure::Opaque {
            first_byte,
            bytes,
            checksum,
        };
        Self { bytes, measure }
    }

    pub fn is_empty(self) -> bool {
        self.measure == Measure::Empty
    }

    /// Whether a file that had this content has lost its data, given its `later` content. That is assumed
    /// only if `later` is too small to hold the data in any form. A doubtful case is not a loss.
    pub(super) fn collapses_to(self, later: Self) -> bool {
        let shrinks_by = |factor| later.bytes.saturating_mul(factor) < self.bytes;
        match (self.measure, later.measure) {
            (Measure::Empty, _) => false,
            (_, Measure::Empty) => true,
            (
                Measure::Json { values, .. },
                Measure::Json {
                    values: remaining, ..
                },
            ) => remaining * LAYOUT_FACTOR < values,
            // Better compression cannot explain a binary file that has become JSON, or a file that is now
            // as small as a header. These two arms therefore use `LAYOUT_FACTOR`, and not the more
            // tolerant `CODEC_FACTOR`.
            (Measure::Opaque { .. }, Measure::Json { .. }) => shrinks_by(LAYOUT_FACTOR),
            _ if later.bytes <= HEADER_BYTES_MAX => shrinks_by(LAYOUT_FACTOR),
            // Another first byte suggests another format, whose size cannot be compared.
            (
                Measure::Opaque { first_byte, .. },
                Measure::Opaque {
                    first_byte: now, ..
                },
            ) => first_byte == now && shrinks_by(CODEC_FACTOR),
            // The JSON may have been compressed, which can shrink it by any factor.
            (Measure::Json { .. }, Measure::Opaque { .. }) => false,
        }
    }
}

/// Measures a JSON file whose outermost value is an object.
fn measure_object(object: &Map<String, Value>) -> Measure {
    let members = object.values().filter(|it| !it.is_null());
    let (collections, mut scalars): (Vec<_>, Vec<_>) =
        members.partition(|it| it.is_object() || it.is_array());
    // If the object has arrays or objects as members, those hold its data. Numbers beside them are taken
    // to be metadata, so `{"ledgers":{},"clock":1}` counts as empty.
    if !collections.is_empty() {
        scalars.retain(|it| !it.is_number());
    }
    measure_json(scalars.len() as u64, collections)
}

/// Counts and hashes the scalars that are nested in `pending`. `fields` is the number of scalars directly
/// in the file's outermost object.
fn measure_json(fields: u64, mut pending: Vec<&Value>) -> Measure {
    let mut values = 0;
    let mut checksum = 0u64;
    while let Some(value) = pending.pop() {
        match value {
            Value::Null => {}
            Value::Array(items) => pending.extend(items),
            Value::Object(members) => pending.extend(members.values()),
            // A float is not hashed, because each start of the database may change its last digit.
            Value::Number(number) if number.is_f64() => values += 1,
            scalar => {
                let digest = Digest::of(scalar.to_string().as_bytes());
                let (words, _) = digest.as_bytes().as_chunks::<4>();
                values += 1;
                checksum = checksum.wrapping_add(u32::from_be_bytes(words[0]).into());
            }
        }
    }
    match fields + values {
        0 => Measure::Empty,
        _ => Measure::Json {
            fields,
            values,
            checksum,
        },
    }
}
