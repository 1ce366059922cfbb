//! Fingerprints of records, which show whether two database binaries read the same IDs and values
//! from the same files.
//!
//! Aegis parses floats inexactly, so each start of the database may change their last digit (*drift*).
//! Rounding the floats before hashing would not hide the drift, because a float near a rounding boundary
//! can drift across it. A fingerprint therefore has two parts: an exact hash of everything but the floats,
//! and a weighted sum of the floats, which is compared with a tolerance.
//!
//! The sum adds the floats' bit patterns as integers. Neighboring floats have neighboring patterns,
//! so a small drift moves the sum by a small, bounded amount.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::base::digest::Digest;

/// The floats are summed modulo this prime. A change to a float's exponent adds a multiple of a large power
/// of two to its bit pattern. With a modulus at or near a power of two, that change times the float's
/// weight could wrap around to almost zero and pass as drift. This prime is far from any power of two.
const MODULUS: u64 = 0x9e37_79b9_7f4a_7c55;
/// How far one float may drift, in steps from one representable value to the next.
const DRIFT_MAX: u64 = 16;
/// The multiplier of the pseudo-random sequence from which the floats get their weights.
const WEIGHT_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The fingerprints of one kind of data, by table or collection. `None` marks a table or collection that
/// cannot be compared.
pub type Content = BTreeMap<String, Option<Fingerprint>>;

/// Identifies a set of records, regardless of the order of the records and of the keys in their JSON
/// objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The sum of the records' 256-bit hashes, word by word. A sum does not depend on their order.
    hashes: [u64; 4],
    /// The weighted sum of the floats' bit patterns, modulo `MODULUS`.
    floats: u64,
    /// How far `floats` moves if every float drifts by `DRIFT_MAX`.
    tolerance: u64,
}

impl Fingerprint {
    pub fn of<'a>(records: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut fingerprint = Self::default();
        for record in records {
            fingerprint.add([record]);
        }
        fingerprint
    }

    /// Adds the record that consists of these fields.
    pub fn add<'a>(&mut self, fields: impl IntoIterator<Item = &'a Value>) {
        let mut bytes = Vec::new();
        let mut floats = Vec::new();
        for field in fields {
            encode(field, &mut bytes, &mut floats);
        }
        let digest = Digest::of(&bytes);
        let (words, _) = digest.as_bytes().as_chunks::<8>();
        let hash: [u64; 4] = std::array::from_fn(|index| u64::from_be_bytes(words[index]));
        for (sum, word) in self.hashes.iter_mut().zip(hash) {
            *sum = sum.wrapping_add(word);
        }
        self.add_floats(&floats, hash[3]);
    }

    /// Adds the bit patterns of one record's floats. `seed` comes from the record's hash.
    ///
    /// Each float is multiplied by a pseudo-random weight from 1 to 256, which depends on the record and on
    /// the float's position. Without weights, two floats could swap places and leave the sum unchanged.
    fn add_floats(&mut self, floats: &[u64], mut seed: u64) {
        for &bits in floats {
            seed = seed.wrapping_mul(WEIGHT_MULTIPLIER).wrapping_add(1);
            let weight = (seed >> 56) + 1;
            let sum = u128::from(self.floats) + u128::from(bits) * u128::from(weight);
            self.floats = (sum % u128::from(MODULUS)) as u64;
            self.tolerance += weight * DRIFT_MAX;
        }
    }

    /// Whether the records are equal, apart from the last digit of their floats.
    pub fn matches(&self, other: &Self) -> bool {
        // The sums wrap around at `MODULUS`, so the shorter of the two distances counts.
        let distance = self.floats.abs_diff(other.floats);
        self.hashes == other.hashes && distance.min(MODULUS - distance) <= self.tolerance
    }
}

/// Appends an unambiguous encoding of `value` to `bytes`. A float contributes only its sign there,
/// and the bit pattern of its magnitude goes to `floats`.
fn encode(value: &Value, bytes: &mut Vec<u8>, floats: &mut Vec<u64>) {
    match value {
        Value::Null => bytes.push(b'0'),
        Value::Bool(flag) => bytes.extend([b'b', u8::from(*flag)]),
        Value::Number(number) => match number.as_f64() {
            Some(float) if number.is_f64() => {
                bytes.extend([b'f', u8::from(float < 0.0)]);
                floats.push(float.abs().to_bits());
            }
            _ => encode_text(b'i', &number.to_string(), bytes),
        },
        Value::String(string) => encode_text(b's', string, bytes),
        Value::Array(elements) => {
            bytes.push(b'[');
            elements.iter().for_each(|it| encode(it, bytes, floats));
            bytes.push(b']');
        }
        Value::Object(fields) => {
            bytes.push(b'{');
            // Sort the fields, because a `serde_json` feature that another crate enables may keep them in
            // their input order.
            for (name, field) in BTreeMap::from_iter(fields) {
                encode_text(b'k', name, bytes);
                encode(field, bytes, floats);
            }
            bytes.push(b'}');
        }
    }
}

fn encode_text(tag: u8, text: &str, bytes: &mut Vec<u8>) {
    bytes.push(tag);
    bytes.extend(text.len().to_le_bytes());
    bytes.extend(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(records: Value) -> Fingerprint {
        Fingerprint::of(records.as_array().unwrap())
    }

    #[test]
    fn only_the_order_of_records_is_ignored() {
        let original = of(json!([{"id": 1, "v": [2.0, 2.5]}, {"id": 2, "v": "a"}]));
        assert!(original.matches(&of(
            json!([{"v": "a", "id": 2}, {"id": 1, "v": [2.0, 2.5]}])
        )));
        for (first, second) in [
            (json!([2.5, 2.0]), json!("a")),
            (json!([-2.0, 2.5]), json!("a")),
            (json!([0.0, 2.5]), json!("a")),
            (json!([2.000_000_001, 2.5]), json!("a")),
            (json!([2.0, 2.5]), json!(null)),
            (json!("a"), json!([2.0, 2.5])),
        ] {
            let changed = json!([{"id": 1, "v": first}, {"id": 2, "v": second}]);
            assert!(!original.matches(&of(changed.clone())), "{changed}");
        }
    }

    #[test]
    fn last_digit_of_every_float_may_drift() {
        let drifted = |units: i64| {
            let float =
                |n| f64::from_bits((f64::from(n) / 7.0).to_bits().wrapping_add_signed(units));
            of((1..5_000).map(|n| json!([n, float(n)])).collect())
        };
        assert!(drifted(0).matches(&drifted(3)) && drifted(0).matches(&drifted(-3)));
        assert!(!drifted(0).matches(&drifted(100)));
    }
}
