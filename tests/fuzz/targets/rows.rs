//! Fuzzes the stored key-value rows of the cluster state. A row that decodes must be written back
//! under the same key, and must survive a round trip.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::invariants::check;
use aegis_updates_cluster::state_machine::persistence::{all_rows, restore};
use aegis_updates_cluster::state_machine::table::Stored as Row;

use crate::corpus::entry_samples;
use crate::runner::{Target, Verdict};

#[test]
fn rows() {
    let mut seeds = BTreeSet::new();
    // Collect valid rows to mutate from simulated states. Every seventh state is enough, because
    // consecutive states share most of their rows.
    for sample in entry_samples().iter().step_by(7) {
        let rows = all_rows(&sample.state).expect("failed to encode the state");
        seeds.extend(rows.iter().map(join_row));
    }
    let target = Target {
        name: "rows",
        seeds: seeds.into_iter().collect(),
        codec: None,
        inputs: 40_000,
        check: &|_, bytes| check_input(bytes),
    };
    target.run();
}

/// Encodes a row as an input: the key's length in two bytes, the key, and the value.
fn join_row((key, value): &Row) -> Vec<u8> {
    let mut bytes = (key.len() as u16).to_be_bytes().to_vec();
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
    bytes
}

fn split_row(bytes: &[u8]) -> Option<Row> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    let (key, value) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
    Some((key.to_vec(), value.to_vec()))
}

fn check_input(bytes: &[u8]) -> Result<Verdict, String> {
    let Some(row) = split_row(bytes) else {
        return Ok(Verdict::Undecodable);
    };
    let key = row.0.clone();
    let Ok(state) = restore(std::iter::once(row)) else {
        return Ok(Verdict::Undecodable);
    };
    // The consistency checks may report violations for a nonsensical state, but must not panic.
    let _ = check(&state);
    let written = all_rows(&state).map_err(|error| error.to_string())?;
    if !written.iter().any(|(written, _)| *written == key) {
        let keys: Vec<_> = written
            .iter()
            .map(|(key, _)| String::from_utf8_lossy(key))
            .collect();
        return Err(format!("the row was written back under {keys:?}"));
    }
    let restored = restore(written.iter().cloned()).map_err(|error| error.to_string())?;
    if all_rows(&restored).map_err(|error| error.to_string())? == written {
        Ok(Verdict::Accepted)
    } else {
        Err("the rows changed in a second round trip".to_owned())
    }
}
