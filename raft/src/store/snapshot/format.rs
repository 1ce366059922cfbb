//! Reads and writes the Raft snapshot file format. A file holds the rows of two column families:
//! the application's state and its journal.
//!
//! ```text
//! preamble  "AEGISIMG", format (u32), header length (u32)
//! header    AppliedRow (last applied log ID and membership), as MessagePack with named fields
//! each row  column (u8: 1 state, 2 journal), key length (u32), value length (u32), key, value
//! trailer   0 (u8), row count (u64)
//! ```
//!
//! Integers are little-endian. The SHA-256 of the whole file is stored and sent separately.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::Path;

use digest_io::IoWrapper;
use sha2::{Digest, Sha256};

use super::super::columns::{JOURNAL, STATE};
use super::super::state::AppliedRow;
use crate::durable::sync_file;
use crate::encoding::{decode, encode};

const MAGIC: &[u8; 8] = b"AEGISIMG";
const FORMAT: u32 = 1;
const END_TAG: u8 = 0;
const COLUMNS: [(u8, &str); 2] = [(1, STATE), (2, JOURNAL)];
const BUFFER_BYTES: usize = 64 << 10;
/// The maximum length of a key, value or header. Real ones are far smaller, so a greater length
/// indicates corruption and must not be allocated.
const LENGTH_MAX: u32 = 64 << 20;

/// Writes a snapshot file and computes its length and checksum along the way.
pub(super) struct Writer {
    file: BufWriter<File>,
    digest: Sha256,
    bytes: u64,
    rows: u64,
}

impl Writer {
    pub(super) fn new(file: File, applied: &AppliedRow) -> io::Result<Self> {
        let mut writer = Self {
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            digest: Sha256::new(),
            bytes: 0,
            rows: 0,
        };
        let header = encode(applied)?;
        writer.put(MAGIC)?;
        writer.put(&FORMAT.to_le_bytes())?;
        writer.put(&length(&header)?.to_le_bytes())?;
        writer.put(&header)?;
        Ok(writer)
    }

    pub(super) fn write_row(&mut self, column: &str, key: &[u8], value: &[u8]) -> io::Result<()> {
        let tag = COLUMNS
            .iter()
            .find(|(_, name)| *name == column)
            .map(|(tag, _)| *tag);
        let tag = tag.ok_or_else(|| {
            io::Error::other(format!(
                "column family {column} cannot be part of a Raft snapshot"
            ))
        })?;
        self.put(&[tag])?;
        self.put(&length(key)?.to_le_bytes())?;
        self.put(&length(value)?.to_le_bytes())?;
        self.put(key)?;
        self.put(value)?;
        self.rows += 1;
        Ok(())
    }

    /// Writes the trailer and syncs the file. Returns the file's length and checksum.
    pub(super) fn finish(mut self) -> io::Result<(u64, [u8; 32])> {
        self.put(&[END_TAG])?;
        self.put(&self.rows.to_le_bytes())?;
        self.file.flush()?;
        sync_file(self.file.get_ref())?;
        Ok((self.bytes, self.digest.finalize().into()))
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes)
    }
}

/// Reads a snapshot file. The caller is responsible for verifying the checksum first.
pub(super) struct Reader {
    file: BufReader<File>,
    rows: u64,
    pub(super) applied: AppliedRow,
}

pub(super) struct Row {
    pub(super) column: &'static str,
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
}

impl Reader {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
        let magic: [u8; 8] = read_array(&mut file)?;
        if &magic != MAGIC {
            return Err(corruption_error("invalid magic number"));
        }
        let format = u32::from_le_bytes(read_array(&mut file)?);
        if format > FORMAT {
            return Err(corruption_error(&format!(
                "found format {format}, but this version supports up to {FORMAT}"
            )));
        }
        let header_length = u32::from_le_bytes(read_array(&mut file)?);
        let applied = decode(
            "Raft snapshot header",
            &read_bytes(&mut file, header_length)?,
        )?;
        Ok(Self {
            file,
            rows: 0,
            applied,
        })
    }

    /// Returns the next row, or `None` at the trailer. Fails if the trailer's row count is wrong.
    pub(super) fn next_row(&mut self) -> io::Result<Option<Row>> {
        let [tag] = read_array(&mut self.file)?;
        if tag == END_TAG {
            let rows = u64::from_le_bytes(read_array(&mut self.file)?);
            return if rows == self.rows {
                Ok(None)
            } else {
                Err(corruption_error(&format!(
                    "expected {rows} rows, found {}",
                    self.rows
                )))
            };
        }
        let column = COLUMNS
            .iter()
            .find(|(column_tag, _)| *column_tag == tag)
            .map(|(_, name)| *name);
        let column =
            column.ok_or_else(|| corruption_error(&format!("unknown column tag {tag}")))?;
        let key_length = u32::from_le_bytes(read_array(&mut self.file)?);
        let value_length = u32::from_le_bytes(read_array(&mut self.file)?);
        let key = read_bytes(&mut self.file, key_length)?;
        let value = read_bytes(&mut self.file, value_length)?;
        self.rows += 1;
        Ok(Some(Row { column, key, value }))
    }

    fn expect_eof(&mut self) -> io::Result<()> {
        if self.file.fill_buf()?.is_empty() {
            return Ok(());
        }
        Err(corruption_error("unexpected trailing data"))
    }
}

/// Parses the whole file and returns whether it is a snapshot that this version can read. Does not
/// check the checksum.
pub(super) fn is_readable(path: &Path) -> io::Result<bool> {
    let parse_all = || {
        let mut reader = Reader::open(path)?;
        while reader.next_row()?.is_some() {}
        reader.expect_eof()
    };
    match parse_all() {
        Ok(()) => Ok(true),
        Err(error) if is_corruption(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Distinguishes invalid file contents from an I/O failure.
fn is_corruption(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    )
}

/// Returns the length and SHA-256 of a file.
pub(super) fn digest(path: &Path) -> io::Result<(u64, [u8; 32])> {
    let mut file = File::open(path)?;
    let mut digest = IoWrapper(Sha256::new());
    let bytes = io::copy(&mut file, &mut digest)?;
    Ok((bytes, digest.0.finalize().into()))
}

fn read_array<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_bytes(file: &mut impl Read, length: u32) -> io::Result<Vec<u8>> {
    if length > LENGTH_MAX {
        return Err(corruption_error(&format!(
            "a length of {length} bytes exceeds the limit"
        )));
    }
    // Grow the buffer as data is read, instead of trusting the declared length.
    let mut bytes = Vec::new();
    file.take(length.into()).read_to_end(&mut bytes)?;
    if bytes.len() < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

/// Returns the value of the length field for `bytes`, or an error if it exceeds `LENGTH_MAX`.
fn length(bytes: &[u8]) -> io::Result<u32> {
    u32::try_from(bytes.len())
        .ok()
        .filter(|length| *length <= LENGTH_MAX)
        .ok_or_else(|| io::Error::other("a row is too large for a Raft snapshot"))
}

fn corruption_error(reason: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("failed to read the Raft snapshot: {reason}"),
    )
}
