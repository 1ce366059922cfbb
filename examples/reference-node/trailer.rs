//! Reads and writes the trailer, a record at the end of the reference node's binary that sets its
//! version and injected fault. It turns one build of this stand-in database into any number of test
//! releases. Appending a trailer to a copy of the binary is called minting.
//!
//! From the end of the file backwards, the trailer consists of a magic string (16 bytes), the
//! SHA-256 of the JSON (32), the JSON's length (4, little-endian) and the JSON. The ELF loader
//! ignores bytes after the last segment, so the file still runs, but each release has its own
//! digest.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const MAGIC: &[u8; 16] = b"reference-node/1";
const DIGEST_LEN: u64 = 32;
/// The fixed-size end of the trailer: the JSON's length, its digest and the magic string.
const FOOTER_LEN: u64 = 4 + DIGEST_LEN + 16;

/// A real trailer holds a version, a fault and a few node IDs, and is far smaller than this.
const RELEASE_LEN_MAX: u64 = 64 * 1024;

/// The version that a binary without a trailer reports.
const VERSION_UNMINTED: &str = "0.0.0-unminted";

/// The contents of a trailer: the version that the binary reports, and its fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub version: String,
    /// The fault as text (`kind` or `kind=argument`), so that this module does not depend on
    /// `Fault`.
    pub fault: String,
    /// Gives otherwise identical releases different digests.
    #[serde(default)]
    pub salt: String,
    /// The node IDs on which the fault applies. Empty means all nodes.
    #[serde(default)]
    pub only_nodes: Vec<String>,
    /// The fault applies from the node's Nth start onward. Both 0 and 1 mean every start.
    #[serde(default)]
    pub from_start: u64,
}

impl Release {
    /// Returns a release without a fault.
    pub fn without_fault(version: &str) -> Self {
        Self {
            version: version.to_owned(),
            fault: "none".to_owned(),
            salt: String::new(),
            only_nodes: Vec::new(),
            from_start: 0,
        }
    }
}

#[derive(Debug)]
pub enum Error {
    Io {
        operation: &'static str,
        path: String,
        source: io::Error,
    },
    Damaged {
        path: String,
        reason: String,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io {
                operation, path, ..
            } => write!(f, "{operation} {path} failed"),
            Self::Damaged { path, reason } => {
                write!(
                    f,
                    "the trailer of {path} is damaged: {reason}; mint the file again"
                )
            }
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            Self::Damaged { .. } => None,
        }
    }
}

/// Copies `base` to `out` with mode 0755, and appends `release` in place of any existing trailer.
/// The binary is padded with zeros to at least `size_min` bytes.
///
/// If the process forks while `out` is open for writing, running `out` can fail with "text file
/// busy". Multithreaded callers should use the `mint` subcommand instead.
pub fn mint(base: &Path, out: &Path, size_min: u64, release: &Release) -> Result<(), Error> {
    let json = serde_json::to_vec(release).map_err(|source| Error::Io {
        operation: "encoding the release for",
        path: display_path(out),
        source: source.into(),
    })?;
    let io_error = |operation: &'static str, path: &Path| {
        let path = display_path(path);
        move |source| Error::Io {
            operation,
            path,
            source,
        }
    };
    // Copy the binary.
    let body_len = body_len(base)?;
    fs::copy(base, out).map_err(io_error("copying the executable to", out))?;
    fs::set_permissions(out, fs::Permissions::from_mode(0o755))
        .map_err(io_error("setting the mode of", out))?;
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(out)
        .map_err(io_error("opening", out))?;
    // Cut off the debug information and any old trailer, then pad.
    let body_len = strip_sections(&file, body_len).map_err(io_error("shortening", out))?;
    file.set_len(body_len)
        .map_err(io_error("cutting the old trailer off", out))?;
    file.set_len(body_len.max(size_min))
        .map_err(io_error("lengthening", out))?;
    file.seek(SeekFrom::End(0))
        .map_err(io_error("seeking in", out))?;
    // Append the new trailer.
    let length = u32::try_from(json.len()).map_err(|_| Error::Damaged {
        path: display_path(out),
        reason: "the release is too large".to_owned(),
    })?;
    let mut trailer = json.clone();
    trailer.extend_from_slice(&length.to_le_bytes());
    trailer.extend_from_slice(&Sha256::digest(&json));
    trailer.extend_from_slice(MAGIC);
    file.write_all(&trailer)
        .map_err(io_error("writing the trailer of", out))?;
    file.sync_all().map_err(io_error("syncing", out))
}

/// Clears the section table fields of the ELF header, and returns the end of the last segment,
/// where the caller truncates the file.
///
/// Tests copy and hash releases constantly, and two thirds of the binary is debug information.
fn strip_sections(file: &File, length: u64) -> io::Result<u64> {
    let mut header = [0; 64];
    file.read_exact_at(&mut header, 0)?;
    // Only 64-bit little-endian ELF files are stripped.
    if !header.starts_with(b"\x7fELF\x02\x01") {
        return Ok(length);
    }
    let number = |bytes: &[u8]| {
        let bytes = bytes.iter().rev();
        bytes.fold(0, |number, byte| (number << 8) | u64::from(*byte))
    };
    // The header fields `e_phoff`, `e_phentsize` and `e_phnum` locate the segment table.
    let table_offset = number(&header[32..40]);
    let (size, count) = (number(&header[54..56]), number(&header[56..58]));
    let mut end = table_offset + size * count;
    for index in 0..count {
        let mut segment = [0; 56];
        file.read_exact_at(&mut segment, table_offset + size * index)?;
        // A segment ends at `p_offset + p_filesz`.
        end = end.max(number(&segment[8..16]) + number(&segment[32..40]));
    }
    // Clear `e_shoff`, then `e_shentsize`, `e_shnum` and `e_shstrndx`.
    file.write_all_at(&[0; 8], 40)?;
    file.write_all_at(&[0; 6], 58)?;
    Ok(end.min(length))
}

/// Reads the release from the binary at `path`. Without a trailer, it has no fault and the version
/// `0.0.0-unminted`.
pub fn read(path: &Path) -> Result<Release, Error> {
    Ok(locate(path)?.map_or_else(
        || Release::without_fault(VERSION_UNMINTED),
        |(_, release)| release,
    ))
}

/// Returns the length of the binary without its trailer.
fn body_len(path: &Path) -> Result<u64, Error> {
    match locate(path)? {
        Some((body_len, _)) => Ok(body_len),
        None => fs::metadata(path)
            .map(|metadata| metadata.len())
            .map_err(|source| Error::Io {
                operation: "reading the metadata of",
                path: display_path(path),
                source,
            }),
    }
}

/// Returns the trailer's offset and contents, or `None` if the file has no trailer.
fn locate(path: &Path) -> Result<Option<(u64, Release)>, Error> {
    let io_error = |operation: &'static str| {
        move |source| Error::Io {
            operation,
            path: display_path(path),
            source,
        }
    };
    let damaged = |reason: &str| Error::Damaged {
        path: display_path(path),
        reason: reason.to_owned(),
    };
    let mut file = File::open(path).map_err(io_error("opening"))?;
    let file_len = file
        .seek(SeekFrom::End(0))
        .map_err(io_error("seeking in"))?;
    let Some(footer_offset) = file_len.checked_sub(FOOTER_LEN) else {
        return Ok(None);
    };
    // Read the fixed-size footer.
    let mut length = [0; 4];
    let mut digest = [0; DIGEST_LEN as usize];
    let mut magic = [0; MAGIC.len()];
    file.seek(SeekFrom::Start(footer_offset))
        .map_err(io_error("seeking in"))?;
    for part in [&mut length[..], &mut digest[..], &mut magic[..]] {
        file.read_exact(part)
            .map_err(io_error("reading the trailer of"))?;
    }
    if &magic != MAGIC {
        return Ok(None);
    }
    // Read and verify the JSON that precedes it.
    let length = u64::from(u32::from_le_bytes(length));
    if length > RELEASE_LEN_MAX {
        return Err(damaged("its length is impossible"));
    }
    let body_len = footer_offset
        .checked_sub(length)
        .ok_or_else(|| damaged("it is longer than the file"))?;
    file.seek(SeekFrom::Start(body_len))
        .map_err(io_error("seeking in"))?;
    let mut json = vec![0; length as usize];
    file.read_exact(&mut json)
        .map_err(io_error("reading the trailer of"))?;
    if Sha256::digest(&json).as_slice() != digest {
        return Err(damaged("its checksum does not match"));
    }
    let release = serde_json::from_slice(&json).map_err(|source| damaged(&source.to_string()))?;
    Ok(Some((body_len, release)))
}

fn display_path(path: &Path) -> String {
    path.display().to_string()
}
