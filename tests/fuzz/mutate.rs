//! Byte-level mutations of fuzz inputs: bit flips, truncations, splices, deep nesting, and length
//! prefixes that exceed the input.

use std::collections::BTreeMap;

use aegis_updates_testbed::simulation::random::Random;

/// How often each kind of mutation was applied, for the statistics of a run.
pub type MutationCounts = BTreeMap<&'static str, u64>;

/// Byte sequences that often break decoders: maximal MessagePack lengths, boundary numbers and
/// awkward JSON tokens.
const EDGE_CASES: [&[u8]; 14] = [
    // MessagePack array32, map32, str32, bin32, array16 and map16 headers with the maximum length.
    &[0xdd, 0xff, 0xff, 0xff, 0xff],
    &[0xdf, 0xff, 0xff, 0xff, 0xff],
    &[0xdb, 0xff, 0xff, 0xff, 0xff],
    &[0xc6, 0xff, 0xff, 0xff, 0xff],
    &[0xdc, 0xff, 0xff],
    &[0xde, 0xff, 0xff],
    // MessagePack `u64::MAX` and `i64::MIN`.
    &[0xcf, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    &[0xd3, 0x80, 0, 0, 0, 0, 0, 0, 0],
    &[0xff, 0xff, 0xff, 0xff],
    b"18446744073709551615",
    b"-1",
    b"1e999",
    b"\\ud800",
    b"\"\"",
];

/// A nesting depth that would overflow the stack of a recursive decoder without a depth limit.
const NESTING_DEPTH: usize = 50_000;
/// Prefixes that open one nesting level: a MessagePack array and map, a JSON array and object, and
/// a dotted TOML key.
const NESTING_PREFIXES: [&[u8]; 5] = [&[0x91], &[0x81, 0xa1, b'a'], b"[", b"{\"a\":", b"a."];

/// Returns a copy of `original` with one to four mutations. `others` supplies the bytes for
/// splices.
pub fn bytes(
    random: &mut Random,
    original: &[u8],
    others: &[Vec<u8>],
    counts: &mut MutationCounts,
) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..random.between(1, 4) {
        let kind = mutate_once(random, &mut bytes, others);
        *counts.entry(kind).or_default() += 1;
    }
    bytes
}

/// Applies one random mutation and returns its name for the statistics.
fn mutate_once(random: &mut Random, bytes: &mut Vec<u8>, others: &[Vec<u8>]) -> &'static str {
    let length = bytes.len() as u64;
    // Choose a range of up to 16 bytes to mutate.
    let start = random.between(0, length) as usize;
    let end = start + random.between(0, (length - start as u64).min(16)) as usize;
    match random.between(0, 9) {
        0..=2 if start < bytes.len() => {
            bytes[start] ^= 1 << random.between(0, 7);
            "bit"
        }
        3 if start < bytes.len() => {
            bytes[start] = random.next() as u8;
            "byte"
        }
        4 => {
            bytes.truncate(start);
            "cut"
        }
        5 => {
            bytes.drain(start..end);
            "hole"
        }
        6 => {
            let repeated = bytes[start..end].to_vec();
            bytes.splice(start..start, repeated);
            "twice"
        }
        7 => {
            if let Some(other) = random.pick(others) {
                let from = random.between(0, other.len() as u64) as usize;
                bytes.truncate(start);
                bytes.extend_from_slice(&other[from..]);
            }
            "splice"
        }
        8 if random.percent(4) => {
            let prefix = random.pick(&NESTING_PREFIXES).copied().unwrap_or(b"[");
            bytes.splice(start..start, prefix.repeat(NESTING_DEPTH));
            "nest"
        }
        // Overwrite the range with an edge case. Also the fallback if a guard above fails.
        _ => {
            let edge_case = random.pick(&EDGE_CASES).copied().unwrap_or_default();
            bytes.splice(start..end, edge_case.iter().copied());
            "bomb"
        }
    }
}
