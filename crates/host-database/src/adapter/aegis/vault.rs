//! Reads and writes the secrets of an Aegis server. Up to 0.3.0, each start generates a new master
//! key, which makes the stored secrets unreadable. No error here has a secret's name or value.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aegis_updates_host_os::Launch;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Items;
use aegis_updates_model::plans::version::is_below;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Aegis;
use super::count::{bad_response, encode_path_segment};
use super::import_progress::ImportProgress;
use super::transport::Endpoint;

pub const VAULT_MODEL: &str = "vault";
pub const TRANSIT_KEYS: &str = "transit keys";
const CONCURRENT_READS: usize = 8;
const SECRETS_FILE: &str = "vault/vault.dat";
const SECRETS_PATH: &str = "/api/v1/vault/secrets";
/// `{"secrets":{}}`, with the nonce and the tag of its encryption.
const EMPTY_VAULT_BYTES: u64 = 42;

/// Values by name. It has no `Debug`, so that it cannot be logged.
#[derive(Default, Serialize, Deserialize)]
pub struct Secrets(pub BTreeMap<String, String>);

impl Secrets {
    /// Returns the order of the import. Each write rewrites the whole vault, so a large secret slows
    /// every write after it.
    fn smallest_first(&self) -> Vec<(&String, &String)> {
        let mut secrets = Vec::from_iter(&self.0);
        secrets.sort_by_key(|(_, value)| value.len());
        secrets
    }
}

#[derive(Deserialize)]
pub struct VaultStatus {
    #[serde(default)]
    pub sealed: bool,
    pub secret_count: u64,
    #[serde(default)]
    pub transit_key_count: u64,
}

impl VaultStatus {
    pub(super) fn items(&self) -> Items {
        let counts = [
            (VAULT_MODEL, self.secret_count),
            (TRANSIT_KEYS, self.transit_key_count),
        ];
        counts.map(|(item, count)| (item.to_owned(), count)).into()
    }
}

/// Returns when the vault's files were last written, unless they are empty. `inspect` reads the
/// metadata of a path in the data directory.
pub fn written_unix_ms<E>(
    inspect: impl Fn(&Path) -> Result<Option<Metadata>, E>,
) -> Result<Option<u64>, E> {
    let files = [
        inspect(Path::new(SECRETS_FILE))?,
        inspect(Path::new("vault/transit.dat"))?,
    ];
    let used = files
        .iter()
        .flatten()
        .filter(|it| it.len() > EMPTY_VAULT_BYTES);
    // If the disk is full, Aegis acknowledges a write that has only created this file.
    let unfinished = inspect(Path::new("vault/vault.tmp"))?;
    Ok(used.chain(&unfinished).map(modified_unix_ms).max())
}

/// Returns when a vault without secrets was stored. A shorter file is torn, and shows nothing.
pub fn emptied_unix_ms<E>(
    inspect: impl Fn(&Path) -> Result<Option<Metadata>, E>,
) -> Result<Option<u64>, E> {
    let file = inspect(Path::new(SECRETS_FILE))?;
    let is_empty = |it: &Metadata| it.len() == EMPTY_VAULT_BYTES;
    let is_unused = written_unix_ms(&inspect)?.is_none();
    Ok(file
        .filter(|it| is_unused && is_empty(it))
        .as_ref()
        .map(modified_unix_ms))
}

/// Returns the size of the file of the secrets, if there is one.
pub fn file_bytes<E>(
    inspect: impl Fn(&Path) -> Result<Option<Metadata>, E>,
) -> Result<Option<u64>, E> {
    Ok(inspect(Path::new(SECRETS_FILE))?.map(|file| file.len()))
}

fn modified_unix_ms(file: &Metadata) -> u64 {
    (file.mtime() * 1000 + file.mtime_nsec() / 1_000_000).cast_unsigned()
}

impl Aegis {
    pub async fn vault_status(&self) -> Result<VaultStatus, DataError> {
        let status = self.call(Method::GET, "/api/v1/vault/status", None).await?;
        serde_json::from_value(status)
            .map_err(|_| bad_response("the response has no secret_count".to_owned()))
    }

    /// Whether the server refuses the configured login, so that a new process could not read the vault.
    ///
    /// It may be called at intervals. It reuses the session, which Aegis revokes when the password
    /// changes, and a refused login is not sent again. Without a login, it sends no request.
    pub async fn refuses_login(&self) -> Result<bool, DataError> {
        if !self.login.has_credentials() {
            return Ok(false);
        }
        match self.vault_status().await {
            Ok(_) => Ok(self.login.relies_on_previous_login()),
            Err(DataError::LoginRefused) => Ok(true),
            Err(why) => Err(why),
        }
    }

    /// Whether the vault holds anything. A vault that has started sealed does not reveal that.
    pub async fn has_secrets(&self) -> Result<bool, DataError> {
        let status = self.vault_status().await?;
        match status.secret_count + status.transit_key_count {
            0 if status.sealed => Err(DataError::sealed()),
            count => Ok(count > 0),
        }
    }

    /// Whether the next process finds the secrets in the files, even if it must be unsealed first.
    pub async fn keeps_secrets(&self, launch: &Launch, data_dir: Option<&Path>) -> bool {
        let has_key = |it: &Path| {
            launch.environment.contains_key("AEGIS_VAULT_PASSPHRASE")
                || it.join("vault/vault.key").exists()
        };
        data_dir.is_some_and(has_key)
            && self
                .call(Method::GET, "/health", None)
                .await
                .is_ok_and(|it| {
                    it["version"]
                        .as_str()
                        .is_some_and(|it| !is_below(it, "0.3.1"))
                })
    }

    /// Reads up to `limit` secrets.
    pub async fn read_secrets(&self, limit: usize) -> Result<Secrets, DataError> {
        let mut secrets = Secrets::default();
        let mut unread = Vec::new();
        let mut names = self.list_secrets().await?;
        names.truncate(limit);
        for (value, name) in self.read_each(&names).await?.into_iter().zip(names) {
            match value {
                Some(value) => drop(secrets.0.insert(name, value)),
                None => unread.push(name),
            }
        }
        // Aegis responds with 404 to any failure, and not only for a secret that was just deleted.
        if !unread.is_empty()
            && self
                .list_secrets()
                .await?
                .iter()
                .any(|it| unread.contains(it))
        {
            return Err(bad_response(
                "the vault does not return a secret that it lists".to_owned(),
            ));
        }
        Ok(secrets)
    }

    /// Writes the secrets that the server lacks. Unless it `is_fenced`, a client may add or delete any of
    /// them meanwhile. Returns those for which the server already has another value.
    ///
    /// `seen` has the names that this process has held while clients could reach it, and gains those of
    /// this attempt. Writing one of them again could undo a client's deletion.
    pub async fn import_secrets(
        &self,
        secrets: &Secrets,
        seen: &mut ImportProgress,
        is_fenced: impl Fn() -> bool,
    ) -> Result<Secrets, DataError> {
        let status = self.vault_status().await?;
        if status.sealed {
            return Err(DataError::sealed());
        }
        if !is_fenced() {
            for name in self.find_deleted_secrets().await? {
                seen.record(&name);
            }
        }
        let mut has_only_ours = status.secret_count == 0;
        let mut replaced = Secrets::default();
        let mut fenced_writes = Vec::new();
        let endpoint = self.batch_endpoint();
        // Simultaneous writes would share the vault's temporary file.
        for (name, value) in secrets.smallest_first() {
            has_only_ours &= is_fenced();
            let current = if has_only_ours {
                None
            } else {
                self.read_secret(&endpoint, name).await?
            };
            let is_due = current.is_none() && !seen.contains(name);
            if is_due {
                self.write_secret(&endpoint, name, value).await?;
            } else if current.is_some_and(|it| it != *value) {
                replaced.0.insert(name.clone(), value.clone());
            }
            if !is_fenced() {
                seen.record(name);
            } else if is_due {
                fenced_writes.push(name.clone());
            }
        }
        // Only behind the fence does a missing secret show that the vault has dropped it.
        if self.read_each(&fenced_writes).await?.contains(&None) && is_fenced() {
            let detail = "the vault does not keep an imported secret".to_owned();
            return Err(bad_response(detail));
        }
        Ok(replaced)
    }

    /// Gives the secrets these values, and reads them back. Other secrets stay.
    pub async fn overwrite_secrets(&self, secrets: &Secrets) -> Result<(), DataError> {
        let (names, values): (Vec<String>, Vec<&String>) = secrets
            .smallest_first()
            .into_iter()
            .map(|(name, value)| (name.clone(), value))
            .unzip();
        let endpoint = self.batch_endpoint();
        let current = self.read_each(&names).await?;
        for ((name, value), current) in names.iter().zip(&values).zip(current) {
            if current.as_ref() != Some(value) {
                self.write_secret(&endpoint, name, value).await?;
            }
        }
        let stored = self.read_each(&names).await?;
        if !stored
            .iter()
            .map(Option::as_ref)
            .eq(values.into_iter().map(Some))
        {
            return Err(bad_response(
                "the vault does not keep an imported secret".to_owned(),
            ));
        }
        Ok(())
    }

    pub async fn write_secret(
        &self,
        endpoint: &Endpoint,
        name: &str,
        value: &str,
    ) -> Result<(), DataError> {
        let body = json!({ "value": value });
        self.call_secret(endpoint, Method::PUT, name, Some(&body))
            .await
            .map(drop)
    }

    pub async fn read_each(&self, names: &[String]) -> Result<Vec<Option<String>>, DataError> {
        let endpoint = self.batch_endpoint();
        let reads =
            stream::iter(0..names.len()).map(|index| self.read_secret(&endpoint, &names[index]));
        reads.buffered(CONCURRENT_READS).try_collect().await
    }

    pub async fn list_secrets(&self) -> Result<Vec<String>, DataError> {
        let list = self.get_as_admin(SECRETS_PATH).await?;
        Vec::deserialize(&list["keys"])
            .map_err(|_| bad_response("the vault does not list its secrets".to_owned()))
    }

    async fn read_secret(
        &self,
        endpoint: &Endpoint,
        name: &str,
    ) -> Result<Option<String>, DataError> {
        match self.call_secret(endpoint, Method::GET, name, None).await {
            Err(DataError::NotCountable) => Ok(None),
            secret => Ok(secret?["value"].as_str().map(str::to_owned)),
        }
    }

    async fn call_secret(
        &self,
        endpoint: &Endpoint,
        method: Method,
        name: &str,
        body: Option<&Value>,
    ) -> Result<Value, DataError> {
        let path = format!("{SECRETS_PATH}/{}", encode_path_segment(name));
        let response = async {
            if method != Method::GET {
                return self.call_at(endpoint, method, &path, body).await;
            }
            // A secret can exceed the limit for short responses.
            let bytes = self.stream_at(endpoint, &path).await?.bytes().await;
            let bytes =
                bytes.map_err(|_| DataError::failed("the vault's response is incomplete"))?;
            serde_json::from_slice(&bytes)
                .map_err(|_| bad_response("the vault's response is not JSON".to_owned()))
        };
        response.await.map_err(|mut why| {
            if let DataError::NoResponse { detail } | DataError::BadResponse { detail } = &mut why {
                *detail = detail.replace(&path, SECRETS_PATH);
            }
            why
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn import_writes_large_secrets_last() {
        let secrets = [("a", "a long value"), ("b", "short"), ("c", "short")];
        let secrets = secrets.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let secrets = Secrets(secrets.into());
        let names = secrets.smallest_first().into_iter().map(|(name, _)| name);
        assert_eq!(Vec::from_iter(names), ["b", "c", "a"]);
    }

    #[test]
    fn empty_vault_has_no_time_of_writing() {
        let file = tempfile::tempfile().unwrap();
        for (bytes, expected) in [(42, None), (300, Some(100_250))] {
            file.set_len(bytes).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_millis(100_250))
                .unwrap();
            assert_eq!(
                written_unix_ms(|path| path
                    .ends_with("vault.dat")
                    .then(|| file.metadata())
                    .transpose())
                .unwrap(),
                expected
            );
        }
    }
}
