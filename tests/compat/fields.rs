//! Lists the fields of MessagePack values as lines of `PATH = VALUE`. The values are decoded without
//! the types of this build, so the lines include the fields that those types would drop.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::store::Rows;

pub type Fields = BTreeSet<String>;

/// Each path starts with `root`.
pub fn of(root: &str, encoded: &[u8]) -> Fields {
    let mut fields = Fields::new();
    add(&mut fields, root, &rmp_serde::from_slice(encoded).unwrap());
    fields
}

/// Each path starts with the row's key.
pub fn of_rows(rows: &Rows) -> Fields {
    let of_row = |(key, value): (&Vec<u8>, &Vec<u8>)| of(str::from_utf8(key).unwrap(), value);
    rows.iter().flat_map(of_row).collect()
}

fn add(fields: &mut Fields, path: &str, value: &Value) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            for (name, member) in members {
                add(fields, &format!("{path}/{name}"), member);
            }
        }
        Value::Array(elements) if !elements.is_empty() => {
            for (index, element) in elements.iter().enumerate() {
                add(fields, &format!("{path}/{index}"), element);
            }
        }
        _ => drop(fields.insert(format!("{path} = {value}"))),
    }
}

/// Asserts that `current` has every stored field, with the same value. It may have more.
pub fn assert_kept(stored: impl IntoIterator<Item = String>, current: &Fields) {
    let lost = Vec::from_iter(stored.into_iter().filter(|it| !current.contains(it)));
    assert!(lost.is_empty(), "lost or changed: {lost:#?}");
}
