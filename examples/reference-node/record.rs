//! Encodes and decodes the data file of the reference node, the stand-in database for tests. The
//! file is a header line followed by records. `store.rs` does the I/O.
//!
//! A record consists of the payload length (4 bytes, little-endian), the first 8 bytes of the
//! payload's SHA-256, and the JSON payload. The file is only appended to, so an incomplete or
//! invalid last record is treated as a write torn by a crash. An invalid record before the end is
//! an error.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const RECORD_HEADER_LEN: usize = 4 + 8;

/// A key and its value, as the API returns them. The field names match the real database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    pub key: String,
    pub value: serde_json::Value,
    pub ttl: Option<u64>,
    pub created_at: u64,
    pub updated_at: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    Set(Entry),
    Delete { key: String },
}

pub type Entries = BTreeMap<String, Entry>;

/// The result of replaying a data file.
#[derive(Debug)]
pub struct Content {
    pub entries: Entries,
    /// Length of the valid prefix. Anything after it is a torn record.
    pub valid_len: usize,
}

/// The first line of a data file.
pub fn header(format: u32) -> String {
    format!("reference-data {format}\n")
}

/// Parses the format number from the file's first line.
pub fn parse_format(bytes: &[u8]) -> Result<u32, String> {
    let line = bytes
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    std::str::from_utf8(line)
        .ok()
        .and_then(|line| line.strip_prefix("reference-data "))
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| "its first line is not a valid header".to_owned())
}

pub fn encode(record: &Record) -> Result<Vec<u8>, String> {
    let payload = serde_json::to_vec(record).map_err(|source| source.to_string())?;
    let length =
        u32::try_from(payload.len()).map_err(|_| "the value is larger than 4 GiB".to_owned())?;
    let mut bytes = Vec::with_capacity(RECORD_HEADER_LEN + payload.len());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&checksum(&payload));
    bytes.extend_from_slice(&payload);
    Ok(bytes)
}

/// Replays a whole file, header included.
pub fn replay(bytes: &[u8]) -> Result<Content, String> {
    let mut valid_len = header(parse_format(bytes)?).len();
    let mut entries = Entries::new();
    while let Some(rest) = bytes.get(valid_len..).filter(|rest| !rest.is_empty()) {
        match decode_record(rest) {
            Decoded::Record { record, length } => {
                record.apply(&mut entries);
                valid_len += length;
            }
            Decoded::Torn => break,
            Decoded::Damaged => {
                return Err(format!(
                    "the record at byte {valid_len} is damaged and others follow it"
                ));
            }
        }
    }
    Ok(Content { entries, valid_len })
}

impl Record {
    pub fn apply(self, entries: &mut Entries) {
        match self {
            Self::Set(entry) => {
                entries.insert(entry.key.clone(), entry);
            }
            Self::Delete { key } => {
                entries.remove(&key);
            }
        }
    }
}

/// The result of decoding one record. `length` includes the record's length and checksum fields.
enum Decoded {
    Record { record: Record, length: usize },
    Torn,
    Damaged,
}

fn decode_record(rest: &[u8]) -> Decoded {
    let Some((length, after_length)) = rest.split_first_chunk::<4>() else {
        return Decoded::Torn;
    };
    let Some((stored_checksum, after_header)) = after_length.split_first_chunk::<8>() else {
        return Decoded::Torn;
    };
    let length = u32::from_le_bytes(*length) as usize;
    let Some(payload) = after_header.get(..length) else {
        return Decoded::Torn;
    };
    if checksum(payload) == *stored_checksum
        && let Ok(record) = serde_json::from_slice(payload)
    {
        return Decoded::Record {
            record,
            length: RECORD_HEADER_LEN + length,
        };
    }
    // The record is invalid. That is a torn write only if nothing follows it.
    if after_header.len() == length {
        Decoded::Torn
    } else {
        Decoded::Damaged
    }
}

fn checksum(payload: &[u8]) -> [u8; 8] {
    let digest = Sha256::digest(payload);
    let mut sum = [0; 8];
    sum.copy_from_slice(&digest[..8]); // A SHA-256 digest has 32 bytes.
    sum
}
