//! Opens and identifies plain files: regular files that are not symbolic links and have exactly one
//! hard link. The path at which the database's binary is installed must be a plain file, so that
//! renaming over it really replaces the binary.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{FileIdentity, digest_of, guarded};
use aegis_updates_model::base::digest::Digest;
use rustix::fs::OFlags;

use super::Error;

/// Hashes the plain file at `path`. Returns `None` if it does not exist.
pub(super) fn digest_at(path: &Path) -> Result<Option<Digest>, Error> {
    let Some(file) = open_plain(path)? else {
        return Ok(None);
    };
    digest_of(&file)
        .map(Some)
        .map_err(apply_error("read", path))
}

/// Opens a plain file, and fails if it changes between the check and the open. Returns `None` if it
/// does not exist.
pub(super) fn open_plain(path: &Path) -> Result<Option<File>, Error> {
    let Some(checked_identity) = plain_identity(path)? else {
        return Ok(None);
    };
    let file = guarded::open_to_modify(path, OFlags::RDONLY).map_err(apply_error("open", path))?;
    let opened_metadata = file.metadata().map_err(apply_error("stat", path))?;
    if FileIdentity::from_metadata(&opened_metadata) != checked_identity {
        return Err(Error::ModifiedConcurrently {
            path: path.to_owned(),
        });
    }
    Ok(Some(file))
}

/// Returns the identity of the plain file at `path`, or `None` if it does not exist. Any other kind
/// of file is an error.
pub(super) fn plain_identity(path: &Path) -> Result<Option<FileIdentity>, Error> {
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(apply_error("stat", path)(error)),
    };
    let reason = if metadata.is_symlink() {
        "is a symbolic link; configure the path of its target instead"
    } else if !metadata.is_file() {
        "is not a regular file"
    } else if metadata.nlink() > 1 {
        "has multiple hard links; remove the other links"
    } else {
        return Ok(Some(FileIdentity::from_metadata(&metadata)));
    };
    Err(Error::NotPlain {
        path: path.to_owned(),
        why: reason,
    })
}

/// Wraps an I/O error in `Error::Applying`, the error for a failed installation.
pub(super) fn apply_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> Error + use<> {
    let add_context = io_context(operation, path);
    move |error| Error::Applying(add_context(error))
}
