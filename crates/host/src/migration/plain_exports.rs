//! Encrypts the *exports*, the files that carry the database's secrets across a restart. Releases
//! up to 0.7.0 wrote them in plain text.
//!
//! The daemon converts them when it starts. Each file is replaced in one atomic write, after its
//! key is durable. The readers still accept both forms through `StoredExport`, for three reasons:
//!
//! - A full disk can prevent the conversion, and must not also block the import of the secrets.
//! - The *stop unit*, a systemd unit that exports at a shutdown, can run before the upgraded
//!   daemon.
//! - An earlier release's stop unit can write its file after that daemon has started.

use std::path::Path;

use aegis_updates_host_os::{ExecutorLock, files, json_file};
use aegis_updates_model::data::error::DataError;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::protection::secrets::carried::{self, Carried};
use crate::protection::secrets::encryption::{Encrypted, ExportKey};
use crate::protection::secrets::stop_export::{self, Stopped};

/// An export in the form of any release.
#[derive(Deserialize)]
#[serde(untagged)]
pub(crate) enum StoredExport<T = Carried> {
    Encrypted(Encrypted),
    Plain(T),
}

impl<T: DeserializeOwned> StoredExport<T> {
    /// Returns the content, after decrypting it if necessary. Blocking.
    pub(crate) fn open(self) -> Result<T, DataError> {
        match self {
            Self::Encrypted(export) => export.decrypt(),
            Self::Plain(content) => Ok(content),
        }
    }
}

impl StoredExport<Carried> {
    /// Returns the current form, as `Carried::encrypt` does. Only a plain export needs a key. Blocking.
    pub(crate) fn into_encrypted(self, key: &ExportKey) -> Result<Option<Encrypted>, DataError> {
        match self {
            Self::Encrypted(export) => Ok(Some(export)),
            Self::Plain(carried) => carried.encrypt(key),
        }
    }
}

/// Encrypts each plain export, and deletes what an interrupted write has left. Blocking.
pub(super) fn encrypt_all(
    data_checks: &Path,
    executor_lock: &Path,
    key: &ExportKey,
) -> Result<(), DataError> {
    // The daemon's export, the stop unit's export, and the old values of secrets that were set
    // again.
    let paths = [carried::FILE, stop_export::FILE, carried::REPLACED_FILE]
        .map(|name| carried::with_unfinished(data_checks.join(name)));
    if !paths.iter().flatten().any(|path| path.exists()) {
        return Ok(());
    }
    // A running daemon of an earlier release could not read the result.
    let _daemon = ExecutorLock::try_acquire(executor_lock)
        .map_err(|why| DataError::failed(why.to_string()))?;
    let _stop_unit = stop_export::lock_in(data_checks)?;
    for [_, unfinished] in &paths {
        files::remove_durably(unfinished)?;
    }
    let [carried_file, stopped_file, replaced_file] = paths.map(|[path, _]| path);
    // A damaged file stays as it is, and its reader reports it.
    if let Ok(Some(StoredExport::Plain(content))) = json_file::read::<StoredExport>(&carried_file) {
        json_file::write(&carried_file, &key.encrypt(&content)?)?;
    }
    if let Ok(Some(stopped)) = json_file::read::<Stopped<StoredExport>>(&stopped_file)
        && let Some(StoredExport::Plain(content)) = stopped.carried
    {
        let encrypted = Stopped {
            carry: stopped.carry,
            carried: content.encrypt(key)?,
        };
        json_file::write(&stopped_file, &encrypted)?;
    }
    // An operator may have edited this file, so any other content counts as plain text. Adding no
    // values rewrites it encrypted.
    if json_file::read::<Encrypted>(&replaced_file).is_err() {
        carried::add_replaced(&replaced_file, key, Vec::new())?;
    }
    Ok(())
}
