//! Builds, reads and writes the *export*: the file that carries the secrets in Aegis's vault, and the
//! settings of its *shield* (its request filter), across a restart. The file is encrypted, and its content
//! never appears in a log or an error.
//!
//! `Carried` is the file's content. `Carry` is a separate record of how much was exported, and of whether
//! the import into the next process is still due. While it is, a new export adds to the earlier one
//! (`ExportMode::Merge`) instead of overwriting it (`ExportMode::Replace`).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::{Aegis, Secrets, Shield, VAULT_MODEL};
use aegis_updates_host_os::{files, json_file, run_blocking};
use aegis_updates_model::data::carry::{Carry, Export, ExportMode, Exported};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Amount, Loss};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encryption::{Encrypted, ExportKey};
pub(crate) use super::replaced::{REPLACED_FILE, add_replaced};
use super::vault::VaultContent;
use crate::migration::StoredExport;
use crate::protection::launcher::Helper;

pub(crate) const FILE: &str = "carried.json";

/// The decrypted content of the export.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Carried {
    pub secrets: Secrets,
    pub shield: Shield,
    /// The exported values that a merge overwrote with the vault's newer values, before they could be
    /// imported.
    #[serde(default)]
    pub replaced: Secrets,
}

/// Returns `path`, and the temporary file that an interrupted write of `path` leaves behind.
pub(crate) fn with_unfinished(path: PathBuf) -> [PathBuf; 2] {
    let unfinished = files::sibling_path(&path, ".", ".writing");
    [path, unfinished]
}

pub(super) fn paths(helper: &Helper) -> [PathBuf; 2] {
    with_unfinished(helper.directory.join(FILE))
}

pub(super) async fn remove(paths: [PathBuf; 2]) -> Result<(), DataError> {
    if paths.iter().all(|it| matches!(it.try_exists(), Ok(false))) {
        return Ok(());
    }
    Ok(run_blocking(move || paths.iter().try_for_each(|it| files::remove_durably(it))).await?)
}

/// Reads a JSON file that may hold secrets. A damaged file counts as missing, which the import
/// reports as a loss.
pub(super) async fn read<T: DeserializeOwned + Send + 'static>(
    path: &Path,
) -> Result<Option<T>, DataError> {
    let path = path.to_owned();
    match run_blocking(move || json_file::read(&path)).await {
        Ok(content) => Ok(content),
        Err(error) if error.source.raw_os_error().is_some() => Err(error.into()),
        // The parser's message could quote a secret.
        Err(error) => {
            tracing::error!(path = %error.path.display(), "the file is damaged");
            Ok(None)
        }
    }
}

/// Replaces the export, or deletes it if there is nothing to carry.
pub(super) async fn write(helper: &Helper, export: Option<Encrypted>) -> Result<(), DataError> {
    let Some(export) = export else {
        return remove(paths(helper)).await;
    };
    let path = helper.directory.join(FILE);
    Ok(run_blocking(move || json_file::write(&path, &export)).await?)
}

impl Carried {
    pub(super) async fn read(helper: &Helper) -> Result<Self, DataError> {
        Self::open(read(&helper.directory.join(FILE)).await?).await
    }

    /// Decrypts a stored export. A missing one is empty.
    pub(super) async fn open(stored: Option<StoredExport>) -> Result<Self, DataError> {
        match stored {
            Some(stored) => run_blocking(move || stored.open()).await,
            None => Ok(Self::default()),
        }
    }

    /// Encrypts this export. Returns `None` if it holds no secrets and no settings. Blocking.
    pub(crate) fn encrypt(&self, key: &ExportKey) -> Result<Option<Encrypted>, DataError> {
        if self.summary().is_empty() {
            return Ok(None);
        }
        key.encrypt(self).map(Some)
    }

    /// Treats an export as empty if its key is lost and it is no longer needed, so that a new export can
    /// replace it. `earlier` is the result of reading that export, and `unexportable` is what the vault has
    /// just failed to return.
    ///
    /// The export is still needed if it has secrets that the vault cannot supply: either their import is
    /// still due, or the vault refuses to be read.
    pub(super) fn or_obsolete(
        earlier: Result<Self, DataError>,
        carry: &Carry,
        unexportable: &[Loss],
    ) -> Result<Self, DataError> {
        let has_secrets = carry.export().secrets > 0;
        let is_needed = has_secrets && (carry.is_import_due() || has_vault_refused(unexportable));
        match earlier {
            Err(DataError::ExportKeyLost { .. }) if !is_needed => Ok(Self::default()),
            earlier => earlier,
        }
    }

    fn summary(&self) -> Export {
        Export {
            secrets: self.secrets.0.len() as u64,
            has_settings: !self.shield.is_default(),
        }
    }

    /// Builds the next export from this earlier one, and returns it with a summary for `Carry`.
    ///
    /// For example, this export has `a=1` and `b=2`, and the vault now has only `b=3`. `Replace` gives `b=3`.
    /// `Merge` gives `a=1` and `b=3`, and keeps `b=2` in `replaced`.
    pub(super) async fn renew(
        mut self,
        aegis: &Aegis,
        vault: VaultContent,
        mode: ExportMode,
        carry: &Carry,
    ) -> Result<(Self, Exported), DataError> {
        let recorded = carry.export();
        let settings_refusal = self.renew_shield(aegis, mode, recorded).await?;

        // If the file has fewer secrets than were exported, it was damaged or deleted. In a merge, those
        // secrets had not been imported yet, so they are lost.
        let mut lost = BTreeSet::new();
        if mode == ExportMode::Merge && self.summary().secrets < recorded.secrets {
            lost.insert(VAULT_MODEL.to_owned());
        }
        // Keep the earlier secrets only if the vault cannot supply them. An import would otherwise bring
        // back those that clients have deleted.
        let keeps_earlier = mode == ExportMode::Merge
            || (recorded.secrets > 0 && has_vault_refused(&vault.unexportable));
        if !keeps_earlier {
            self.secrets = Secrets::default();
            self.replaced = Secrets::default();
        }
        self.add_secrets(vault.secrets);

        let exported = Exported {
            export: self.summary(),
            left: vault.unexportable,
            settings_refusal,
            lost,
        };
        Ok((self, exported))
    }

    /// Reads the shield's current settings into this export. Returns why it lacks them, if the operator
    /// should know.
    async fn renew_shield(
        &mut self,
        aegis: &Aegis,
        mode: ExportMode,
        recorded: Export,
    ) -> Result<Option<DataError>, DataError> {
        match aegis.read_shield().await {
            Ok(shield) => {
                self.set_shield(shield, mode);
                Ok(None)
            }
            Err(why) => {
                let refusal = shield_refusal(why, recorded.has_settings)?;
                // Keep any exported settings. A new release may have broken the shield's API, and its
                // rollback must still be able to import them.
                if !recorded.has_settings {
                    self.set_shield(Shield::default(), mode);
                }
                Ok(refusal)
            }
        }
    }

    fn set_shield(&mut self, shield: Shield, mode: ExportMode) {
        let earlier = std::mem::replace(&mut self.shield, shield);
        if mode == ExportMode::Merge {
            self.shield.add_missing(earlier);
        }
    }

    /// Adds the vault's `current` values. An earlier value that differs moves to `replaced`.
    fn add_secrets(&mut self, current: Secrets) {
        for (name, value) in current.0 {
            if let Some(earlier) = self.secrets.0.insert(name.clone(), value.clone())
                && earlier != value
            {
                self.replaced.0.entry(name).or_insert(earlier);
            }
        }
    }
}

/// Whether the vault refused to return its secrets, for example because it is sealed.
fn has_vault_refused(unexportable: &[Loss]) -> bool {
    unexportable
        .iter()
        .any(|it| matches!(it.amount, Amount::NotServed { .. }))
}

/// Decides what an export does after it has failed to read the shield's settings. `Ok(Some(reason))` means
/// that the export continues, and tells the operator why it lacks the current settings.
///
/// - If the server has no shield API (`NotCountable`), the export continues. There is a reason to report
///   only if the earlier export has shield settings (`had_settings`).
/// - If the error is temporary, this function fails, so that the export is retried.
/// - After any other error, the export continues with that error as the reason.
fn shield_refusal(why: DataError, had_settings: bool) -> Result<Option<DataError>, DataError> {
    match why {
        DataError::NotCountable => {
            Ok(had_settings.then(|| DataError::unavailable("the database has no shield routes")))
        }
        why if why.is_interruption() => Err(why),
        why => Ok(Some(why)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refused_shield_is_reported_and_interrupted_export_is_retried() {
        let detail = "status 500".to_owned();
        for why in [DataError::LoginRefused, DataError::BadResponse { detail }] {
            assert_eq!(shield_refusal(why.clone(), false), Ok(Some(why)));
        }
        let why = DataError::failed("connection reset");
        assert_eq!(shield_refusal(why.clone(), false), Err(why));
    }

    #[test]
    fn export_without_its_key_is_replaced_only_if_the_vault_has_its_secrets() {
        let why = DataError::sealed();
        let sealed = [Loss::new(VAULT_MODEL, Amount::NotServed { total: 1, why })];
        for (secrets, is_import_due, left, is_replaced) in [
            (1, false, &sealed[..0], true),
            (1, true, &sealed[..0], false),
            (1, false, &sealed[..], false),
            (0, true, &sealed[..], true),
        ] {
            let export = json!({ "secrets": secrets, "has_settings": true });
            let carry = json!({ "export": export, "is_import_due": is_import_due });
            let carry: Carry = serde_json::from_value(carry).unwrap();
            let key_file = String::new();
            let earlier = Err(DataError::ExportKeyLost { key_file });
            let result = Carried::or_obsolete(earlier, &carry, left);
            assert_eq!(result.is_ok(), is_replaced, "{carry:?} {left:?}");
        }
    }

    #[test]
    fn missing_shield_is_reported_only_if_it_had_settings() {
        for had_settings in [false, true] {
            let refusal = shield_refusal(DataError::NotCountable, had_settings).unwrap();
            assert_eq!(refusal.is_some(), had_settings);
        }
    }
}
