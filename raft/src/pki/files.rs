//! Reads and writes key and certificate files. Writes are atomic and durable, and only the owner
//! can read the files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use aegis_updates_fail_point::fail_point;

use super::Error;
use crate::durable::{sync_directory, sync_file};

pub(super) fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error(format!("failed to read {}: {error}", path.display()))),
    }
}

pub(super) fn read_required(path: &Path) -> Result<String, Error> {
    read(path)?.ok_or_else(|| Error(format!("{} is missing", path.display())))
}

/// Replaces a file atomically: writes and syncs a temporary file, renames it, and syncs the
/// directory.
pub(super) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), Error> {
    let temp_path = path.with_extension("new");
    let written = (|| {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temp_path)?;
        file.write_all(bytes)?;
        // A fail point lets tests crash the process at this step.
        fail_point("pki.written");
        sync_file(&file)?;
        fail_point("pki.synced");
        fs::rename(&temp_path, path)?;
        fail_point("pki.renamed");
        sync_directory(path.parent().unwrap_or(Path::new(".")))
    })();
    written
        .map_err(|error: io::Error| Error(format!("failed to write {}: {error}", path.display())))
}
