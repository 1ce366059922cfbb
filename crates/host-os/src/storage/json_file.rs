//! Reads and atomically writes the daemon's JSON files. Each file carries a format number, so that
//! an older daemon rejects a file that a newer release wrote.

use std::io;
use std::path::Path;

use aegis_updates_model::base::format;
use aegis_updates_model::base::format::{TooNew, Versioned};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::storage::files::{self, Error, io_context};

/// Reads a file, or returns `None` if it does not exist. Blocking.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let bytes = files::read_if_present(path)?;
    bytes.map(|bytes| parse(path, &bytes)).transpose()
}

/// Parses the contents of the file at `path`.
pub(crate) fn parse<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, Error> {
    check_format(path, bytes)?;
    serde_json::from_slice(bytes)
        .map_err(|error| io_context("parse", path)(io::Error::other(error)))
}

/// Replaces a file with one that only its owner can read. Blocking.
pub fn write(path: &Path, document: &impl Serialize) -> Result<(), Error> {
    let bytes = serde_json::to_vec(&Versioned::new(document))
        .map_err(|error| io_context("encode", path)(io::Error::other(error)))?;
    files::write_durably(path, &bytes, 0o600)
}

/// Fails if any JSON file directly in `directory` has a newer format. Blocking.
pub fn check_directory(directory: &Path) -> Result<(), Error> {
    let entries = match files::entries(directory) {
        Err(error) if error.is_not_found() => return Ok(()),
        entries => entries?,
    };
    for path in entries {
        // Skip a file that has a mirror, because its format number cannot be trusted before the
        // checksum is verified. Any other error is left to the reader of the file, which may be
        // able to recover from it.
        if path.extension().is_some_and(|suffix| suffix == "json")
            && !files::sibling_path(&path, "", ".mirror").exists()
            && let Ok(Some(bytes)) = files::read_if_present(&path)
        {
            check_format(&path, &bytes)?;
        }
    }
    Ok(())
}

/// Whether a read failed because a newer release wrote the file. Such a file is intact, so callers
/// that replace a damaged file must not replace this one.
pub fn is_too_new(error: &Error) -> bool {
    let cause = error.source.get_ref();
    cause.is_some_and(|cause| cause.is::<TooNew>())
}

fn check_format(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    format::check(bytes).map_err(|too_new| io_context("read", path)(io::Error::other(too_new)))
}
