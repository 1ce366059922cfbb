//! Inspects the data directory that an edit gives to a database that had none.

use std::fs;

use aegis_updates_host_database::check_access;
use aegis_updates_host_os::as_user;
use rustix::fs::Access;
use serde::{Deserialize, Serialize};

use super::file_jobs::Location;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NewDirectory {
    Usable,
    /// It may hold another database's files.
    NotEmpty,
    /// Aegis would ignore its failed saves.
    NotWritable,
}

/// Blocking.
pub(super) fn inspect(Location { path, owner, .. }: &Location) -> NewDirectory {
    let is_empty = |mut entries: fs::ReadDir| {
        entries.all(|it| it.is_ok_and(|it| it.file_name() == "lost+found"))
    };
    if path.exists() && !fs::read_dir(path).is_ok_and(is_empty) {
        return NewDirectory::NotEmpty;
    }
    let nearest = path.ancestors().find(|it| it.exists()).unwrap_or(path);
    let other_user = owner
        .as_ref()
        .filter(|it| it.user != rustix::process::geteuid().as_raw());
    match as_user(other_user, || check_access(nearest, Access::WRITE_OK)) {
        Ok(()) => NewDirectory::Usable,
        Err(_) => NewDirectory::NotWritable,
    }
}
