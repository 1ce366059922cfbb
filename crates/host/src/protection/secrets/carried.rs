//! Builds, reads and writes the *export*: the file that carries the secrets in Aegis's vault, and the
//! settings of its shield (its request filter), across a restart. The host writes the export before a stop,
//! and *imports* it into the next process. The file is encrypted, and its content never appears in a log or
//! an error.
//!
//! - `Carried` is the file's content. `Carry` is a separate record of how much was exported, and of whether
//!   the import is still due.
//! - A value named `left` lists the data that the host could not export, and that a stop would lose. That
//!   includes the vault's transit keys (encryption keys that never leave it), and every secret while the
//!   vault is sealed (locked until an operator enters its passphrase).
//! - `ExportMode::Replace` overwrites the earlier export. `Merge` adds to it, and is used while the earlier
//!   export still awaits its import. `Probe` only finds out what could be exported.
//!
//! After a stop outside a plan, such as a reboot, clients can reach the new process before the import. An
//! application may then give a secret a new value. The import keeps that new value, and saves the exported
//! one in `REPLACED_FILE`, where an operator can read it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::{Aegis, Secrets, Shield, TRANSIT_KEYS, VAULT_MODEL};
use aegis_updates_host_os::{files, json_file, run_blocking, shell_quote};
use aegis_updates_model::data::carry::{Carry, Export, ExportMode, Exported};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Amount, Loss};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::encryption::{Encrypted, ExportKey};
use crate::migration::StoredExport;
use crate::protection::launcher::Helper;

pub(crate) const FILE: &str = "carried.json";
pub(crate) const REPLACED_FILE: &str = "replaced-secrets.json";
/// The script with which an operator decrypts these files. The package and the tarball install it.
const READ_SCRIPT: &str = "/usr/share/doc/aegis-updates/docs/runbooks/read_export.py";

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

/// The content of `REPLACED_FILE`: the exported values of the secrets that an application set again before
/// the import. The host never imports this file, so it cannot overwrite a newer secret.
#[derive(Default, Serialize, Deserialize)]
struct Replaced {
    secrets: BTreeMap<String, BTreeSet<String>>,
    /// The file's earlier text, if it was invalid or could not be decrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unparsed: Option<String>,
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
        match self.summary().is_empty() {
            true => Ok(None),
            false => key.encrypt(self).map(Some),
        }
    }

    /// Passes on `earlier`, the result of reading the existing export, with one exception. If that export's
    /// encryption key is lost and the export is no longer needed, returns an empty export instead of the
    /// error, so that a new export can replace the file.
    ///
    /// The export is still needed if it has secrets that the vault cannot supply: either their import is
    /// still due, or the vault refuses to return its secrets, as `left` shows.
    pub(super) fn or_obsolete(
        earlier: Result<Self, DataError>,
        carry: &Carry,
        left: &[Loss],
    ) -> Result<Self, DataError> {
        let is_needed = carry.export().secrets > 0 && (carry.is_import_due() || is_unread(left));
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

    /// Builds the next export from this earlier one, and returns it with a summary for `Carry`. The
    /// secrets come from the result of `read_vault`, and the shield's settings are read here.
    pub(crate) async fn renew(
        mut self,
        aegis: &Aegis,
        (secrets, left): (Secrets, Vec<Loss>),
        mode: ExportMode,
        carry: &Carry,
    ) -> Result<(Self, Exported), DataError> {
        let (shield, settings_refusal) = match aegis.read_shield().await {
            Ok(shield) => (Some(shield), None),
            Err(why) => (None, shield_refusal(why, carry.export().has_settings)?),
        };
        match shield {
            // Keep the exported settings if the shield cannot be read. A new release may have broken the
            // shield's API, and its rollback must still be able to import the settings.
            None if carry.export().has_settings => {}
            shield => {
                let earlier = std::mem::replace(&mut self.shield, shield.unwrap_or_default());
                if mode == ExportMode::Merge {
                    self.shield.add_missing(earlier);
                }
            }
        }
        // If the file has fewer secrets than were exported, it was damaged or deleted. In a merge, those
        // secrets had not been imported yet, so they are lost.
        let has_shrunk = self.summary().secrets < carry.export().secrets;
        let lost = (mode == ExportMode::Merge && has_shrunk).then(|| VAULT_MODEL.to_owned());
        // Drop the earlier secrets, so that an import does not bring back secrets that clients have
        // deleted. But keep them in a merge, or if the vault refuses to be read: the export is then their
        // only copy.
        if mode != ExportMode::Merge && !(is_unread(&left) && carry.export().secrets > 0) {
            (self.secrets, self.replaced) = Default::default();
        }
        // The vault's current values win. An earlier value that differs moves to `replaced`.
        for (name, value) in secrets.0 {
            if let Some(earlier) = self
                .secrets
                .0
                .insert(name.clone(), value.clone())
                .filter(|it| *it != value)
            {
                self.replaced.0.entry(name).or_insert(earlier);
            }
        }
        let export = self.summary();
        Ok((
            self,
            Exported {
                export,
                left,
                settings_refusal,
                lost: BTreeSet::from_iter(lost),
            },
        ))
    }
}

/// Whether the vault refused to return its secrets.
fn is_unread(left: &[Loss]) -> bool {
    left.iter()
        .any(|it| matches!(it.amount, Amount::NotServed { .. }))
}

/// Returns the result of an export that could not be renewed, because the existing file is still needed and
/// cannot be decrypted. The file stays unchanged.
///
/// The import of that file will fail, so the result lists its secrets in `left`. The operator must then
/// accept their loss before a restart, and the failed import does not count against the new release.
pub(super) fn undecryptable(carry: &Carry, mode: ExportMode, why: DataError) -> Exported {
    let total = carry.export().secrets;
    Exported {
        export: match mode {
            ExportMode::Probe => Export::default(),
            ExportMode::Replace | ExportMode::Merge => carry.export(),
        },
        left: vec![Loss::new(VAULT_MODEL, Amount::NotServed { total, why })],
        ..Exported::default()
    }
}

/// Describes what an export would hold, for `ExportMode::Probe`. In that mode `read_vault` reads at most
/// one secret, so the number of secrets comes from the vault's status. That number is only for display.
pub(super) async fn probe(aegis: &Aegis, (secrets, left): (Secrets, Vec<Loss>)) -> Exported {
    let mut export = Export::default();
    if !secrets.0.is_empty() {
        export.secrets = aegis.vault_status().await.map_or(0, |it| it.secret_count);
    }
    export.has_settings = aegis.read_shield().await.is_ok_and(|it| !it.is_default());
    Exported {
        export,
        left,
        ..Exported::default()
    }
}

/// Adds to `REPLACED_FILE` the exported values that newer ones have replaced, so that an operator can
/// still read them. `values` holds those that a merge overwrote, and those that the import skipped.
pub(super) async fn keep_replaced(
    helper: &Helper,
    key: &ExportKey,
    values: [&Secrets; 2],
) -> Result<(), DataError> {
    let values = Vec::from_iter(values.iter().flat_map(|it| it.0.clone()));
    if values.is_empty() {
        return Ok(());
    }
    let path = helper.directory.join(REPLACED_FILE);
    let key = key.clone();
    run_blocking(move || add_replaced(&path, &key, values)).await
}

/// Adds names and their values to the file of replaced secrets. If the existing file cannot be parsed or
/// decrypted, its text is kept in `Replaced::unparsed`. Blocking.
pub(crate) fn add_replaced(
    path: &Path,
    key: &ExportKey,
    values: Vec<(String, String)>,
) -> Result<(), DataError> {
    let earlier = files::read_if_present(path)?.unwrap_or_default();
    let stored = serde_json::from_slice::<StoredExport<Replaced>>(&earlier).ok();
    let opened = stored.and_then(|it| it.open().ok());
    let mut replaced = opened.unwrap_or_else(|| Replaced {
        secrets: BTreeMap::new(),
        unparsed: (!earlier.is_empty()).then(|| String::from_utf8_lossy(&earlier).into_owned()),
    });
    for (name, value) in values {
        replaced.secrets.entry(name).or_default().insert(value);
    }
    Ok(json_file::write(path, &key.encrypt(&replaced)?)?)
}

/// Returns the advice for the operator while the file of replaced secrets exists.
pub(super) fn replaced_problem(helper: &Helper) -> Option<String> {
    let path = Some(helper.directory.join(REPLACED_FILE)).filter(|it| it.exists())?;
    Some(format!(
        "after a restart, an application gave some secrets new values before the old ones were imported. \
         `python3 {READ_SCRIPT} {}` prints the old values. Write back those that you need, and delete that file",
        shell_quote(&path.to_string_lossy())
    ))
}

/// Adds the remedies to a `DataError::ExportKeyLost`.
pub(super) fn lost_key_problem(helper: &Helper, why: &DataError) -> Option<String> {
    let path = Some(helper.directory.join(FILE)).filter(|it| it.exists())?;
    let path = shell_quote(&path.to_string_lossy());
    Some(format!(
        "{why}. The export is kept, so restore the key. To give up the export instead, run `mv {path} {path}.kept`"
    ))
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

/// Whether reading the secrets begins with a new login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    /// Logs in again, which proves that the import will be able to log in too.
    Repeat,
    /// Uses the current session. A caller that may run every second needs this, because Aegis limits the
    /// rate of logins.
    Reuse,
}

/// Returns the vault's secrets and `left`, the losses that an export cannot prevent: the transit keys, or
/// everything if the vault refuses the request. Fails if the vault's status cannot be read, or after a
/// temporary error.
pub(super) async fn read_vault(
    aegis: &Aegis,
    mode: ExportMode,
    login: Login,
) -> Result<(Secrets, Vec<Loss>), DataError> {
    let status = aegis.vault_status().await?;
    let total = status.secret_count + status.transit_key_count;
    if login == Login::Repeat && status.secret_count > 0 && !status.sealed {
        aegis.forget_session();
    }
    let secrets = match mode {
        _ if status.secret_count == 0 => Ok(Secrets::default()),
        _ if status.sealed => Err(DataError::sealed()),
        ExportMode::Probe => aegis.read_secrets(1).await,
        ExportMode::Replace | ExportMode::Merge => {
            tracing::info!("exporting what a restart forgets");
            aegis.read_secrets(usize::MAX).await
        }
    };
    let lost = |amount| vec![Loss::new(VAULT_MODEL, amount)];
    match secrets {
        Ok(secrets) if status.transit_key_count == 0 => Ok((secrets, Vec::new())),
        Ok(secrets) => {
            let keys = Amount::Records {
                missing: status.transit_key_count,
                total,
                items: vec![TRANSIT_KEYS.to_owned()],
                is_unsaved: false,
            };
            Ok((secrets, lost(keys)))
        }
        Err(why) if why.is_interruption() => Err(why),
        Err(why) => Ok((Secrets::default(), lost(Amount::NotServed { total, why }))),
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_os::Install;
    use serde_json::{Value, json};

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

    #[tokio::test]
    async fn invalid_file_of_replaced_secrets_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let helper = Helper {
            directory: directory.path().to_owned(),
            command: Vec::new(),
            transient_unit: None,
        };
        let path = helper.directory.join(REPLACED_FILE);
        std::fs::write(&path, r#"{"secrets": {"key": ["first"],}}"#).unwrap();
        let install = Install::from(directory.path().join("database"));
        let key = ExportKey::of(&directory.path().join("updater/data-checks"), &install);
        for value in ["second", "third"] {
            let secrets = Secrets([("key".to_owned(), value.to_owned())].into());
            keep_replaced(&helper, &key, [&secrets, &Secrets::default()])
                .await
                .unwrap();
        }
        let stored: Encrypted = json_file::read(&path).unwrap().unwrap();
        let text = stored.decrypt::<Value>().unwrap().to_string();
        for value in ["first", "second", "third"] {
            assert!(text.contains(value), "{text}");
        }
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
