//! Measures a file of an unknown format. The measure ignores the order of records, because a
//! database that saves a hash map writes equal data as different bytes.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::base::digest::Digest;

/// A file up to this size may be only a header, a timestamp or a compressed empty list.
const HEADER_BYTES_MAX: u64 = 48;
/// A new layout or a compaction may shrink a file by up to this factor.
const LAYOUT_FACTOR: u64 = 4;
/// A better codec may shrink a file by up to this factor, although it starts as before.
const CODEC_FACTOR: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Content {
    bytes: u64,
    pub(super) measure: Measure,
}

/// Equal measures are taken for equal data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Measure {
    /// No bytes, only zeros, or JSON without a value apart from its header.
    Empty,
    /// `fields` are the outermost object's own values, such as a version or the time of the save.
    /// `values` and `checksum` cover all others.
    Json {
        fields: u64,
        values: u64,
        checksum: u64,
    },
    Opaque {
        first_byte: u8,
        bytes: u64,
        checksum: u64,
    },
}

impl Content {
    pub fn of(text: &[u8]) -> Self {
        let bytes = text.len() as u64;
        let measure = match serde_json::from_slice(text) {
            Ok(Value::Object(object)) => {
                let members = object.values().filter(|it| !it.is_null());
                let (nested, fields): (Vec<_>, Vec<_>) =
                    members.partition(|it| it.is_object() || it.is_array());
                // Numbers beside a collection are its header, as in `{"ledgers":{},"clock":1}`.
                let data = fields
                    .iter()
                    .filter(|it| nested.is_empty() || !it.is_number());
                measure_json(data.count() as u64, nested)
            }
            Ok(array @ Value::Array(_)) => measure_json(0, vec![&array]),
            _ if text.iter().all(|byte| *byte == 0) => Measure::Empty,
            _ if bytes <= HEADER_BYTES_MAX => return Self::opaque(0, bytes, 0),
            _ => return Self::opaque(text[0], bytes, text.iter().copied().map(u64::from).sum()),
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

    /// Whether `later` is too small to hold this data in any form.
    pub(super) fn collapses_to(self, later: Self) -> bool {
        let shrinks_by = |factor| later.bytes.saturating_mul(factor) < self.bytes;
        match (self.measure, later.measure) {
            (Measure::Empty, _) => false,
            (_, Measure::Empty) => true,
            (Measure::Json { values, .. }, Measure::Json { values: left, .. }) => {
                left * LAYOUT_FACTOR < values
            }
            (Measure::Opaque { .. }, Measure::Json { .. }) => shrinks_by(LAYOUT_FACTOR),
            _ if later.bytes <= HEADER_BYTES_MAX => shrinks_by(LAYOUT_FACTOR),
            (
                Measure::Opaque { first_byte, .. },
                Measure::Opaque {
                    first_byte: now, ..
                },
            ) => first_byte == now && shrinks_by(CODEC_FACTOR),
            // Compression has no useful bound.
            (Measure::Json { .. }, Measure::Opaque { .. }) => false,
        }
    }
}

fn measure_json(fields: u64, mut pending: Vec<&Value>) -> Measure {
    let (mut values, mut checksum) = (0, 0u64);
    while let Some(value) = pending.pop() {
        match value {
            Value::Null => {}
            Value::Array(items) => pending.extend(items),
            Value::Object(members) => pending.extend(members.values()),
            // Each start may change a float's last digit.
            Value::Number(number) if number.is_f64() => values += 1,
            scalar => {
                let digest = Digest::of(scalar.to_string().as_bytes());
                let hash = digest.as_bytes()[..4]
                    .iter()
                    .fold(0, |hash, byte| hash << 8 | u64::from(*byte));
                (values, checksum) = (values + 1, checksum.wrapping_add(hash));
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
