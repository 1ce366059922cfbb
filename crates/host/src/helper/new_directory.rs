//! Checks that a database can safely start with a new data directory.
//!
//! If a database has run only in memory, an operator can add a data directory to its settings. This check
//! runs before the restart that applies the new setting. The root helper performs it, because the daemon's
//! sandbox may hide the path.

use std::fs;

use aegis_updates_host_database::check_access;
use aegis_updates_host_os::as_user;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};

use super::file_jobs::Location;

/// Whether the database can safely start with the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NewDirectory {
    /// It is empty or does not exist yet, and the database's user can write there.
    Usable,
    /// It has entries or cannot be listed, so it may hold another database's files.
    NotEmpty,
    /// The database's user cannot write there. Aegis would start anyway, and ignore its failed
    /// saves.
    NotWritable,
}

/// Inspects `path` for the database that runs as `owner`. Blocking.
pub(super) fn inspect(Location { path, owner, .. }: &Location) -> NewDirectory {
    // A new file system contains only `lost+found`.
    let is_empty = |mut entries: fs::ReadDir| {
        entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"))
    };
    if path.exists() && !fs::read_dir(path).is_ok_and(is_empty) {
        return NewDirectory::NotEmpty;
    }
    // The database creates a missing directory, so the nearest existing ancestor must be writable.
    let nearest = path.ancestors().find(|it| it.exists()).unwrap_or(path);
    // Test the access as the database's user. No switch is needed if the helper already runs as that user.
    let other_user = owner
        .as_ref()
        .filter(|it| it.user != rustix::process::geteuid().as_raw());
    match as_user(other_user, || check_access(nearest, Access::WRITE_OK)) {
        Ok(()) => NewDirectory::Usable,
        Err(_) => NewDirectory::NotWritable,
    }
}
