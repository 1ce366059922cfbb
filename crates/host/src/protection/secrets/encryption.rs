//! Encrypts the *exports*, the files that keep the database's secrets across a restart, with AES-256-GCM.
//! The exports are stored in the daemon's own directory, which the setting `node.data_dir` names. The key
//! is stored outside that directory, so that a backup of the directory reveals no secret.
//!
//! The key is a file on the same host, so this does not protect a stolen disk. No code replaces or
//! deletes a key, because an export may still need it. `docs/runbooks/read_export.py` reads the
//! same format. All functions block.

use std::path::{Path, PathBuf};
use std::{fs, io};

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Install, files, guarded};
use aegis_updates_model::data::error::DataError;
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The name of the key directory beside `node.data_dir`. The packaged systemd unit creates it. The
/// daemon never does, because in a container the directory would be outside the volume, and the key
/// would be lost with the container.
const KEY_DIRECTORY: &str = ".aegis-updates-keys";
const KEY_BYTES: usize = 32;

/// Where a node stores the key for its next export.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ExportKey {
    /// The key file in `KEY_DIRECTORY`. It is used if that directory exists and the key can be read or
    /// created.
    preferred: PathBuf,
    /// The key file beside the database's binary, used if `preferred` is not. The daemon can write to that
    /// directory, because it installs releases there.
    fallback: PathBuf,
}

/// An encrypted JSON document.
#[derive(Serialize, Deserialize)]
pub(crate) struct Encrypted {
    /// The path of the key, so that the document still opens after the node's configuration
    /// changes.
    key_file: PathBuf,
    /// The nonce, the encrypted text and the tag, in Base64.
    ciphertext: String,
}

impl ExportKey {
    /// Derives the key's paths. `data_checks` is the directory of the exports, inside
    /// `node.data_dir`.
    pub(crate) fn of(data_checks: &Path, install: &Install) -> Self {
        let data_dir = files::parent(data_checks);
        let mut name = data_dir.file_name().unwrap_or_default().to_owned();
        name.push(".key");
        Self {
            preferred: files::parent(data_dir).join(KEY_DIRECTORY).join(name),
            fallback: files::sibling_path(install.swap_path(), ".", ".aegis-updates-key"),
        }
    }

    /// Encrypts `document` as JSON. Creates the key first if there is none.
    pub(crate) fn encrypt(&self, document: &impl Serialize) -> Result<Encrypted, DataError> {
        let (key_file, key) = self.load()?;
        let failed = || DataError::failed("cannot encrypt the export");
        let mut text = serde_json::to_vec(document).map_err(|_| failed())?;
        let nonce = key.seal_in_place_append_tag(Aad::empty(), &mut text);
        let nonce = nonce.map_err(|_| failed())?;
        let nonce: &[u8; NONCE_LEN] = nonce.as_ref();
        Ok(Encrypted {
            key_file: key_file.to_owned(),
            ciphertext: STANDARD.encode([nonce.as_slice(), text.as_slice()].concat()),
        })
    }

    /// Returns the preferred key if it is usable, and otherwise the fallback key, together with the
    /// key's path.
    fn load(&self) -> Result<(&Path, RandomizedNonceKey), DataError> {
        if let Ok(key) = load_or_create(&self.preferred) {
            return Ok((self.preferred.as_path(), key));
        }
        match load_or_create(&self.fallback) {
            Ok(key) => Ok((self.fallback.as_path(), key)),
            // An unwritable directory or a damaged key is permanent, and `unavailable` tells the caller not
            // to retry. An error without an OS error code means that the key is damaged.
            Err(error) if error.is_not_writable() || error.source.raw_os_error().is_none() => {
                Err(DataError::unavailable(files::describe(error)))
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl Encrypted {
    /// Decrypts the document. A missing key, a wrong key and a damaged document all return
    /// `ExportKeyLost`.
    pub(crate) fn decrypt<T: DeserializeOwned>(&self) -> Result<T, DataError> {
        let key = files::read_if_present(&self.key_file)?;
        let document = key.and_then(|key| self.decrypt_with(&key));
        document.ok_or_else(|| DataError::ExportKeyLost {
            key_file: self.key_file.display().to_string(),
        })
    }

    fn decrypt_with<T: DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, key).ok()?;
        let mut bytes = STANDARD.decode(&self.ciphertext).ok()?;
        let (nonce, text) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let text = key.open_in_place(nonce, Aad::empty(), text).ok()?;
        serde_json::from_slice(text).ok()
    }
}

fn load_or_create(path: &Path) -> Result<RandomizedNonceKey, files::Error> {
    if files::read_if_present(path)?.is_none() {
        create(path)?;
    }
    // The key must be on disk before any export that it encrypts. Sync even an existing key, because
    // the process that created it may have been killed before its own sync.
    files::sync_parent(path)?;
    let bytes = files::read_if_present(path)?.unwrap_or_default();
    RandomizedNonceKey::new(&AES_256_GCM, &bytes)
        .map_err(|_| io_context("use the key", path)(io::ErrorKind::InvalidData.into()))
}

/// Creates a random key at `path`, unless one exists.
///
/// The daemon and the separate process that exports at a shutdown may call this at the same time. The
/// key is put in place with a hard link, which fails if its target exists. Both processes therefore use
/// the first key, whereas a rename would overwrite it.
fn create(path: &Path) -> Result<(), files::Error> {
    let mut bytes = [0; KEY_BYTES];
    let filled = aws_lc_rs::rand::fill(&mut bytes).map_err(io::Error::other);
    filled.map_err(io_context("create", path))?;
    let temporary = files::sibling_path(path, "", &format!(".{}", std::process::id()));
    files::write_durably(&temporary, &bytes, 0o600)?;
    let linked =
        guarded::entry(&temporary).and_then(|from| fs::hard_link(from, guarded::entry(path)?));
    files::remove_durably(&temporary)?;
    match linked {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(io_context("create", path)(error))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::TempDir;

    use super::*;

    fn key_in(root: &TempDir) -> ExportKey {
        let install = Install::from(root.path().join("database"));
        ExportKey::of(&root.path().join("updater/data-checks"), &install)
    }

    fn is_key_lost(export: &Encrypted) -> bool {
        let result = export.decrypt::<String>();
        matches!(result, Err(DataError::ExportKeyLost { .. }))
    }

    #[test]
    fn key_is_beside_the_binary_until_its_directory_exists() {
        let root = TempDir::new().unwrap();
        let first = key_in(&root).encrypt(&"first").unwrap();
        fs::create_dir(root.path().join(KEY_DIRECTORY)).unwrap();
        let second = key_in(&root).encrypt(&"second").unwrap();
        for (export, text, key_file) in [
            (first, "first", ".database.aegis-updates-key"),
            (second, "second", ".aegis-updates-keys/updater.key"),
        ] {
            assert_eq!(export.key_file, root.path().join(key_file));
            let mode = export.key_file.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            assert_eq!(export.decrypt::<String>().unwrap(), text);
        }
    }

    #[test]
    fn existing_key_is_never_replaced() {
        let root = TempDir::new().unwrap();
        let key = key_in(&root);
        let first = key.encrypt(&"same").unwrap();
        create(&key.fallback).unwrap();
        assert_ne!(key.encrypt(&"same").unwrap().ciphertext, first.ciphertext);
        assert_eq!(first.decrypt::<String>().unwrap(), "same");
        assert_eq!(files::entries(root.path()).unwrap().len(), 1);

        fs::write(&key.fallback, "damaged").unwrap();
        let refused = key.encrypt(&"same");
        assert!(matches!(refused, Err(DataError::Unavailable { .. })));
        assert_eq!(fs::read(&key.fallback).unwrap(), b"damaged");
    }

    #[test]
    fn export_opens_only_unchanged_and_with_its_own_key() {
        let root = TempDir::new().unwrap();
        let key = key_in(&root);
        let mut export = key.encrypt(&"value").unwrap();
        let saved = fs::read(&key.fallback).unwrap();
        fs::remove_file(&key.fallback).unwrap();
        assert!(is_key_lost(&export));
        assert!(!is_key_lost(&key.encrypt(&"value").unwrap()));
        assert!(is_key_lost(&export));
        fs::write(&key.fallback, saved).unwrap();
        assert!(!is_key_lost(&export));

        let mut bytes = STANDARD.decode(&export.ciphertext).unwrap();
        bytes[NONCE_LEN + 1] ^= 1;
        export.ciphertext = STANDARD.encode(bytes);
        assert!(is_key_lost(&export));
    }

    #[test]
    fn packaged_unit_creates_the_key_directory() {
        let unit = include_str!("../../../../../deploy/systemd/aegis-updates.service");
        let line = format!("StateDirectory={KEY_DIRECTORY}");
        assert!(unit.lines().any(|other| other == line), "{line}");
    }
}
