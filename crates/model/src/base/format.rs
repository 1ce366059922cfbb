//! Adds a format version number to the JSON documents stored on disk, and checks it when they are
//! read.
//!
//! A build that read a newer document would drop the fields it does not know and write the rest
//! back. Every reader therefore calls `check` before it parses. A document without a number is in
//! format 1 or 2. See `docs/reference/stability.md`.

use serde::{Deserialize, Serialize};

/// The newest stored format that this build reads and writes.
pub const CURRENT: u32 = 2;

/// Serializes a struct with an added `format` field.
#[derive(Debug, Serialize)]
pub struct Versioned<T> {
    #[serde(flatten)]
    document: T,
    format: u32,
}

impl<T> Versioned<T> {
    pub const fn new(document: T) -> Self {
        Self {
            document,
            format: CURRENT,
        }
    }
}

/// A document was written by a newer release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the file uses stored format {found}, but this version of aegis-updates reads formats up to {CURRENT}; \
     install the newer version that wrote it"
)]
pub struct TooNew {
    pub found: u64,
}

/// Returns the format number of a JSON document, if it has one.
pub fn read_number(json: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Header {
        format: Option<u64>,
    }
    serde_json::from_slice::<Header>(json).ok()?.format
}

/// Rejects a document in a newer format. Malformed JSON passes, so that its parser can report it.
pub fn check(json: &[u8]) -> Result<(), TooNew> {
    match read_number(json) {
        Some(found) if found > u64::from(CURRENT) => Err(TooNew { found }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_format_is_rejected() {
        let current = serde_json::to_vec(&Versioned::new(serde_json::json!({ "a": 1 }))).unwrap();
        assert_eq!(read_number(&current), Some(u64::from(CURRENT)));
        assert_eq!(check(&current), Ok(()));
        assert_eq!(check(br#"{"a":1}"#), Ok(()));
        assert_eq!(check(br#"{"a":[],"format":99}"#), Err(TooNew { found: 99 }));
    }
}
