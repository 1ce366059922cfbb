//! Saves the exported values of the secrets that an application set again before their import.
//!
//! After a stop outside a plan, such as a reboot, clients can reach the new process before the import. An
//! application that finds its key missing may then generate a new one. The import keeps that new value, and
//! saves the old one in `REPLACED_FILE`, where an operator can read it. The host never imports that file, so
//! it cannot overwrite a newer secret.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use aegis_updates_host_database::aegis::Secrets;
use aegis_updates_host_os::{files, json_file, run_blocking, shell_quote};
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};

use super::encryption::ExportKey;
use crate::migration::StoredExport;
use crate::protection::launcher::Helper;

pub(crate) const REPLACED_FILE: &str = "replaced-secrets.json";
/// The script with which an operator decrypts that file. The package and the tarball install it.
const READ_SCRIPT: &str = "/usr/share/doc/aegis-updates/docs/runbooks/read_export.py";

/// The decrypted content of `REPLACED_FILE`.
#[derive(Default, Serialize, Deserialize)]
struct Replaced {
    secrets: BTreeMap<String, BTreeSet<String>>,
    /// The file's earlier text, if it was invalid or could not be decrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unparsed: Option<String>,
}

/// Adds to `REPLACED_FILE` the exported values that newer ones have replaced, so that an operator can
/// still read them. `values` has two sources: those that a second export overwrote with the vault's newer
/// values before any import, and those that the import skipped because the vault had a newer value.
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
    let path = helper.directory.join(REPLACED_FILE);
    if !path.exists() {
        return None;
    }
    Some(format!(
        "after a restart, an application gave some secrets new values before the old ones were imported. \
         `python3 {READ_SCRIPT} {}` prints the old values. Write back those that you need, and delete that file",
        shell_quote(&path.to_string_lossy())
    ))
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_os::Install;
    use serde_json::Value;

    use super::*;
    use crate::protection::secrets::encryption::Encrypted;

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
}
