//! Structure-aware mutation of fuzz inputs. It changes single parts (nodes at any depth) of a JSON
//! value, so that most results still decode and reach the code behind the decoder.
//!
//! Mutations include boundary numbers, malformed strings, missing or unknown fields, and values
//! that occur under the same key elsewhere in the corpus of valid inputs.

use std::collections::BTreeMap;

use aegis_updates_testbed::simulation::random::Random;
use serde_json::{Map, Value, json};

/// The values that occur under each object key anywhere in the corpus.
#[derive(Default)]
pub struct ValuePool(BTreeMap<String, Vec<Value>>);

/// The maximum number of distinct values that are kept per key.
const VALUES_PER_KEY_MAX: usize = 300;

impl ValuePool {
    pub fn from_values(values: impl Iterator<Item = Value>) -> Self {
        let mut pool = Self::default();
        values.for_each(|value| pool.collect(&value));
        pool
    }

    fn collect(&mut self, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (key, field) in fields {
                    let known = self.0.entry(key.clone()).or_default();
                    if known.len() < VALUES_PER_KEY_MAX && !known.contains(field) {
                        known.push(field.clone());
                    }
                    self.collect(field);
                }
            }
            Value::Array(elements) => elements.iter().for_each(|element| self.collect(element)),
            _ => {}
        }
    }

    fn pick(&self, random: &mut Random, key: &str) -> Option<Value> {
        random.pick(self.0.get(key)?).cloned()
    }

    /// Applies one to three mutations to randomly chosen parts of `value`.
    pub fn mutate(&self, random: &mut Random, value: &mut Value) {
        for _ in 0..random.between(1, 3) {
            let parts = count_parts(value);
            let mut chosen = random.between(0, parts - 1);
            self.mutate_nth(random, value, "", &mut chosen);
        }
    }

    /// Visits the parts of `value` depth-first, and mutates the one at which `remaining` reaches
    /// zero. Returns whether that part was found.
    fn mutate_nth(
        &self,
        random: &mut Random,
        value: &mut Value,
        key: &str,
        remaining: &mut u64,
    ) -> bool {
        if *remaining == 0 {
            self.mutate_part(random, value, key);
            return true;
        }
        *remaining -= 1;
        match value {
            Value::Object(fields) => fields
                .iter_mut()
                .any(|(key, field)| self.mutate_nth(random, field, key, remaining)),
            Value::Array(elements) => elements
                .iter_mut()
                .any(|element| self.mutate_nth(random, element, key, remaining)),
            _ => false,
        }
    }

    /// Replaces `value` with a pooled value for the same key, or mutates it according to its type.
    fn mutate_part(&self, random: &mut Random, value: &mut Value, key: &str) {
        if random.percent(50)
            && let Some(other) = self.pick(random, key)
        {
            *value = other;
            return;
        }
        match value {
            Value::Null => *value = json!(0),
            Value::Bool(flag) => *flag = !*flag,
            Value::Number(number) => *value = boundary_number(random, number.as_u64().unwrap_or(0)),
            Value::String(text) => *value = json!(mutate_string(random, text)),
            Value::Array(elements) => mutate_array(random, elements),
            Value::Object(fields) => mutate_object(random, fields),
        }
    }
}

fn count_parts(value: &Value) -> u64 {
    1 + match value {
        Value::Object(fields) => fields.values().map(count_parts).sum::<u64>(),
        Value::Array(elements) => elements.iter().map(count_parts).sum(),
        _ => 0,
    }
}

fn boundary_number(random: &mut Random, number: u64) -> Value {
    let edges = [
        0,
        1,
        number.wrapping_add(1),
        number.wrapping_sub(1),
        u64::MAX,
        u64::MAX - 1,
        1 << 63,
        1 << 32,
        (1 << 32) - 1,
        random.next(),
    ];
    if random.percent(5) {
        json!(-1)
    } else {
        json!(random.pick(&edges).copied().unwrap_or(0))
    }
}

fn mutate_string(random: &mut Random, text: &str) -> String {
    match random.between(0, 5) {
        0 => String::new(),
        1 => "x".repeat(random.between(1, 5_000) as usize),
        // A NUL and a right-to-left override.
        2 => format!("{text}\u{0}\u{202e}"),
        // A duration of `u64::MAX` milliseconds.
        3 => "18446744073709551615ms".to_owned(),
        4 => text.chars().rev().collect(),
        _ => format!("{text}{text}"),
    }
}

fn mutate_array(random: &mut Random, elements: &mut Vec<Value>) {
    let length = elements.len() as u64;
    match random.between(0, 2) {
        0 if length > 0 => {
            elements.remove(random.between(0, length - 1) as usize);
        }
        1 if length > 0 => {
            let duplicate = elements[random.between(0, length - 1) as usize].clone();
            elements.push(duplicate);
        }
        _ => elements.reverse(),
    }
}

fn mutate_object(random: &mut Random, fields: &mut Map<String, Value>) {
    let keys: Vec<String> = fields.keys().cloned().collect();
    match random.pick(&keys) {
        Some(key) if random.percent(70) => {
            fields.remove(key);
        }
        _ => {
            fields.insert("from_a_newer_version".to_owned(), json!([{}]));
        }
    }
}
