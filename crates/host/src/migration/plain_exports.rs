//! Encrypts the *exports*, the files that carry the database's secrets across a restart. Releases of
//! aegis-updates up to 0.7.0 wrote them in plain text.
//!
//! The daemon encrypts them when it starts. Each file is replaced in one atomic write, after the
//! encryption key is safely on disk. Code that reads an export still accepts both forms, through
//! `StoredExport`, for three reasons:
//!
//! - A full disk can prevent the encryption, and must not also block the import of the secrets.
//! - The *stop unit*, a systemd unit that exports the secrets when the host shuts down, reads these files
//!   too. After an upgrade of aegis-updates, it can run before the new daemon has encrypted them.
//! - A stop unit that still runs the earlier release can write a plain file after the new daemon has
//!   started.

use std::path::Path;

use aegis_updates_host_os::{ExecutorLock, files, json_file};
use aegis_updates_model::data::error::DataError;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::protection::secrets::carried::{self, Carried};
use crate::protection::secrets::encryption::{Encrypted, ExportKey};
use crate::protection::secrets::stop_export::{self, Stopped};

/// An export as it is stored, either encrypted or plain. `Carried` is the content of the daemon's export.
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
    /// Returns the export in encrypted form, and uses `key` only if it is still plain. Returns `None` for
    /// a plain export that holds nothing. Blocking.
    pub(crate) fn into_encrypted(self, key: &ExportKey) -> Result<Option<Encrypted>, DataError> {
        match self {
            Self::Encrypted(export) => Ok(Some(export)),
            Self::Plain(carried) => carried.encrypt(key),
        }
    }
}

/// Encrypts each plain export in the directory `data_checks`, and deletes the temporary files of
/// interrupted writes. `executor_lock` is the lock file that a running daemon holds. Blocking.
pub(super) fn encrypt_all(
    data_checks: &Path,
    executor_lock: &Path,
    key: &ExportKey,
) -> Result<(), DataError> {
    // Three files can hold secrets: the daemon's export, the stop unit's export, and the file of replaced
    // secrets. If an application sets a secret again before the import, the third file keeps the exported
    // value for an operator. Each path is paired with the path of its temporary file.
    let paths = [carried::FILE, stop_export::FILE, carried::REPLACED_FILE]
        .map(|name| carried::with_unfinished(data_checks.join(name)));
    if !paths.iter().flatten().any(|path| path.exists()) {
        return Ok(());
    }
    // Fail if another daemon is running. It may be an earlier release, which cannot read encrypted
    // exports.
    let _daemon = ExecutorLock::try_acquire(executor_lock)
        .map_err(|why| DataError::failed(why.to_string()))?;
    let _stop_unit = stop_export::lock_in(data_checks)?;
    for [_, unfinished] in &paths {
        files::remove_durably(unfinished)?;
    }
    let [carried_file, stopped_file, replaced_file] = paths.map(|[path, _]| path);
    encrypt_daemon_export(&carried_file, key)?;
    encrypt_stop_export(&stopped_file, key)?;
    encrypt_replaced_secrets(&replaced_file, key)
}

/// Leaves a damaged file as it is. The code that later reads it reports the damage.
fn encrypt_daemon_export(path: &Path, key: &ExportKey) -> Result<(), DataError> {
    if let Ok(Some(StoredExport::Plain(content))) = json_file::read::<StoredExport>(path) {
        json_file::write(path, &key.encrypt(&content)?)?;
    }
    Ok(())
}

/// In the stop unit's file, only `carried` holds secrets. `carry` is bookkeeping, and stays plain.
fn encrypt_stop_export(path: &Path, key: &ExportKey) -> Result<(), DataError> {
    if let Ok(Some(stopped)) = json_file::read::<Stopped<StoredExport>>(path)
        && let Some(StoredExport::Plain(content)) = stopped.carried
    {
        let encrypted = Stopped {
            carry: stopped.carry,
            carried: content.encrypt(key)?,
        };
        json_file::write(path, &encrypted)?;
    }
    Ok(())
}

/// An operator may have edited this file, so any content that is not encrypted counts as plain text.
fn encrypt_replaced_secrets(path: &Path, key: &ExportKey) -> Result<(), DataError> {
    if json_file::read::<Encrypted>(path).is_err() {
        // This writes the file encrypted, even if it adds no value.
        carried::add_replaced(path, key, Vec::new())?;
    }
    Ok(())
}
