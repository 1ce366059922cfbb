//! Crash-safe storage for a JSON object that is written often.
//!
//! The object is stored in two checksummed files, which are overwritten in place one after the
//! other, so at least one is intact after a crash. Unlike an atomic rename, this normally needs no
//! free space and no directory sync.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use aegis_updates_fail_point::fail_point;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::format::Versioned;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::storage::files::{self, Error, io_context};
use crate::storage::json_file;

/// The text around the checksum, which is the first field of the file. It is the SHA-256 of
/// everything after that field except the trailing padding.
const CHECKSUM_PREFIX: &str = r#"{"sha256":""#;
const CHECKSUM_SUFFIX: &str = r#"","#;
/// Files are padded with spaces to a multiple of this size, so that their length rarely changes.
const PADDING_BLOCK: usize = 8_192;

#[derive(Debug)]
pub struct MirroredFile {
    paths: [PathBuf; 2],
    /// The length of both files while they are known to be intact and synced, and 0 otherwise. Only
    /// then is it safe to overwrite one in place.
    length: usize,
}

impl MirroredFile {
    pub fn new(path: PathBuf) -> Self {
        let mirror = files::sibling_path(&path, "", ".mirror");
        Self {
            paths: [path, mirror],
            length: 0,
        }
    }

    pub fn path(&self) -> &Path {
        let [primary, _] = &self.paths;
        primary
    }

    /// Reads the primary file, or the mirror if the primary is damaged or missing. Returns `None`
    /// if both are missing.
    pub fn read<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        let [primary, mirror] = &self.paths;
        if matches!(primary.try_exists(), Ok(false)) {
            return read(mirror);
        }
        read(primary).or_else(|primary_error| {
            if json_file::is_too_new(&primary_error) {
                return Err(primary_error);
            }
            let intact = read(mirror).ok().flatten().ok_or(primary_error)?;
            tracing::warn!(path = %primary.display(), "file is damaged; reading its mirror instead");
            Ok(Some(intact))
        })
    }

    /// Writes both files durably. `value` must serialize to an object with at least one field.
    /// Blocking.
    pub fn write(&mut self, value: &impl Serialize) -> Result<(), Error> {
        let text = serde_json::to_string(&Versioned::new(value))
            .map_err(|error| io_context("encode", self.path())(error.into()))?;
        // Insert the checksum as the object's first field.
        let fields = text.trim_start_matches('{');
        let checksum = Digest::of(fields.as_bytes());
        let mut bytes =
            format!("{CHECKSUM_PREFIX}{checksum}{CHECKSUM_SUFFIX}{fields}").into_bytes();
        // `self.length` stays 0 if a write fails, so that the next write uses an atomic rename.
        let length = std::mem::take(&mut self.length);
        bytes.resize(
            bytes.len().next_multiple_of(PADDING_BLOCK).max(length),
            b' ',
        );
        for path in &self.paths {
            if bytes.len() == length && path.exists() {
                overwrite(path, &bytes).map_err(io_context("write", path))?
            } else {
                files::write_durably(path, &bytes, 0o600)?
            }
        }
        self.length = bytes.len();
        Ok(())
    }
}

fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    file.write_all(bytes)?;
    fail_point("mirrored.written");
    file.sync_data()
}

fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let Some(bytes) = files::read_if_present(path)? else {
        return Ok(None);
    };
    verify_checksum(&bytes).map_err(io_context("parse", path))?;
    json_file::parse(path, &bytes).map(Some)
}

/// Verifies the file's checksum. A file without one, as written in file format 1, is accepted.
fn verify_checksum(bytes: &[u8]) -> io::Result<()> {
    let text = str::from_utf8(bytes).map_err(io::Error::other)?.trim_end();
    let checksum_matches =
        |(sum, fields): (&str, &str)| Digest::of(fields.as_bytes()).to_string() == sum;
    match text.strip_prefix(CHECKSUM_PREFIX) {
        Some(rest)
            if !rest
                .split_once(CHECKSUM_SUFFIX)
                .is_some_and(checksum_matches) =>
        {
            Err(io::Error::other("checksum mismatch"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Document {
        text: String,
    }

    fn document(letter: &str, times: usize) -> Document {
        Document {
            text: letter.repeat(times),
        }
    }

    #[test]
    fn torn_write_reads_as_the_old_or_new_value() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = MirroredFile::new(directory.path().join("note"));
        let [old, new] = ["a", "b"].map(|letter| {
            file.write(&document(letter, 1_900)).unwrap();
            fs::read(&file.paths[1]).unwrap()
        });
        // Each bit of `sector_mask` selects whether one of the first four 512-byte sectors has the
        // new content. The mask 15 is left out, because it is a complete write.
        for sector_mask in 0..15 {
            let torn: Vec<u8> = (0..PADDING_BLOCK)
                .map(|offset| [old[offset], new[offset]][sector_mask >> (offset / 512) & 1])
                .collect();
            for (primary, mirror, letter) in [(&torn, &old, "a"), (&new, &torn, "b")] {
                fs::write(&file.paths[0], primary).unwrap();
                fs::write(&file.paths[1], mirror).unwrap();
                assert_eq!(
                    file.read().unwrap(),
                    Some(document(letter, 1_900)),
                    "{sector_mask:b}"
                );
            }
        }
    }

    #[test]
    fn a_newer_format_is_not_replaced_by_the_older_mirror() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = MirroredFile::new(directory.path().join("note"));
        file.write(&document("a", 1)).unwrap();
        fs::write(file.path(), r#"{"text":"b","format":99}"#).unwrap();
        assert!(json_file::is_too_new(&file.read::<Document>().unwrap_err()));
    }

    #[test]
    fn bit_flip_falls_back_to_the_mirror() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = MirroredFile::new(directory.path().join("note"));
        file.write(&document("1", 9)).unwrap();
        let intact = fs::read(file.path()).unwrap();
        // The first 120 bytes cover the checksum and the fields.
        for bit in 0..120 * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(file.path(), bytes).unwrap();
            assert_eq!(file.read().unwrap(), Some(document("1", 9)), "{bit}");
        }
    }

    #[test]
    fn stays_plain_json_at_any_size() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = MirroredFile::new(directory.path().join("note"));
        for times in [1, 2, 3 * PADDING_BLOCK, 3] {
            file.write(&document("a", times)).unwrap();
            let plain = serde_json::from_slice(&fs::read(file.path()).unwrap()).ok();
            assert_eq!(plain, Some(document("a", times)));
            assert_eq!(file.read().unwrap(), plain);
        }
        fs::write(file.path(), r#"{"text":"b"}"#).unwrap();
        assert_eq!(file.read().unwrap(), Some(document("b", 1)));
    }

    #[test]
    fn deleted_primary_falls_back_to_the_mirror() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = MirroredFile::new(directory.path().join("note"));
        file.write(&document("a", 1)).unwrap();
        fs::remove_file(file.path()).unwrap();
        assert_eq!(file.read().unwrap(), Some(document("a", 1)));
    }
}
