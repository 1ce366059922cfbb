//! Decides which releases this host may run, by verifying them against a signed release repository
//! that follows The Update Framework (TUF).
//!
//! The Raft log carries the repository's metadata, including its root, the file that lists the
//! trusted keys. Each host verifies the metadata itself. `Keyring` pins the first root in the
//! host's own data directory and accepts only roots that chain from it. No later log entry can
//! weaken that, so a compromised member cannot make other hosts run its binary.
//!
//! The submodules also contain the publisher's tools behind `aegis-updates release`: creating keys,
//! and editing, publishing and packing a repository.

mod converted;
pub(crate) mod editor;
mod error;
pub(crate) mod keys;
mod last_read;
pub(crate) mod offline;
mod packing;
pub(crate) mod publish;
mod root;
pub(crate) mod transport;
pub(crate) mod verify;

use std::collections::BTreeSet;
use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::attestation_policy::AttestationPolicy;
use aegis_updates_model::releases::builders::Builders;
use aegis_updates_model::releases::repository::Repository;
pub use error::Error;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::{self, PemObject as _};
use tempfile::TempDir;

use self::last_read::LastRead;
use self::transport::MetadataSource;
pub use self::verify::{SignedRelease, VerifiedRepository};
use aegis_updates_host_os::files::{io_context, read_if_present, write_durably};
use aegis_updates_host_os::{MutexExt as _, files, run_blocking};

use crate::binary::FetchConfig;

/// The trusted root: the newest one that this host has reached from its first.
const ROOT: &str = "root.json";
/// Holds the SHA-256 digest that the first root must have, from the join token.
const EXPECTED_ROOT: &str = "expected-root";
/// Holds the newest metadata that this host has accepted, so that it can reject older versions.
const METADATA: &str = "metadata";

/// Serializes writes of the root file. The periodic repository poll and a staging action can both
/// try to write the first root. Without this lock, one can remove the other's temporary file and
/// fail an update that starts right after `release trust`.
static ROOT_WRITE_LOCK: Mutex<()> = Mutex::new(());

/// This host's trust store: its pinned root, its accepted metadata and its configured requirements.
#[derive(Debug, Clone)]
pub struct Keyring {
    directory: PathBuf,
    /// Whether the host's configuration allows unsigned releases.
    allows_unsigned: bool,
    /// The builders' public key files. `builders_needed` of them must have certified the same file.
    builders: Vec<PathBuf>,
    builders_needed: Option<NonZeroUsize>,
    /// The public key files of verifiers that attest a build in a trusted execution environment.
    verifiers: Vec<PathBuf>,
    /// The file that lists the digests of the binaries that the operators built themselves.
    rebuilt: Option<PathBuf>,
    last_read: Arc<Mutex<Option<Arc<LastRead>>>>,
}

impl Keyring {
    pub fn new(directory: PathBuf, configured: &FetchConfig) -> Self {
        Self {
            directory,
            allows_unsigned: configured.allow_unsigned,
            builders: configured.builders.clone(),
            builders_needed: configured.builders_needed,
            verifiers: configured.tee_verifiers.clone(),
            rebuilt: configured.rebuilt.clone(),
            last_read: Arc::default(),
        }
    }

    /// Returns this host's trusted root, the TUF file that lists the trusted keys. If it has none
    /// yet, pins and returns the root of `repository`. Returns `None` if there is neither.
    pub async fn root(&self, repository: Option<&Repository>) -> Result<Option<Vec<u8>>, Error> {
        let (path, offered) = (self.directory.join(ROOT), repository.cloned());
        let expected = self.directory.join(EXPECTED_ROOT);
        let root = run_blocking(move || {
            let _guard = ROOT_WRITE_LOCK.locked();
            if let Some(pinned) = read_if_present(&path).map_err(Error::Io)? {
                return Ok(Some(pinned));
            }
            let Some(offered) = offered else {
                return Ok(None);
            };
            let expected = read_if_present(&expected).map_err(Error::Io)?;
            let root = first_root(&offered, expected.as_deref())?;
            write_durably(&path, root.as_bytes(), 0o600).map_err(Error::Io)?;
            Ok(Some(root.as_bytes().to_vec()))
        });
        root.await
    }

    /// Records the digest of the root that a joining host must start with. Call it before the host
    /// reads the log.
    pub fn set_expected_root(directory: &Path, root: &Digest) -> Result<(), files::Error> {
        fs::create_dir_all(directory).map_err(io_context("create the directory", directory))?;
        write_durably(
            &directory.join(EXPECTED_ROOT),
            root.to_string().as_bytes(),
            0o600,
        )
    }

    /// Verifies that this host may run `binary` and returns its signed entry.
    ///
    /// Returns `None` without checking a signature in two cases: the host has no pinned root and
    /// `repository` is `None`, or its configuration allows unsigned releases. Otherwise, a missing
    /// `repository` is an error.
    ///
    /// `running` is the version that the binary would replace. `wall_ms` is the log's wall time,
    /// which determines whether the metadata has expired.
    pub async fn verify_release(
        &self,
        binary: &Binary,
        running: Option<&str>,
        repository: Option<&Repository>,
        wall_ms: u64,
    ) -> Result<Option<SignedRelease>, Error> {
        let Some(root) = self.root(repository).await? else {
            return Ok(None);
        };
        if self.allows_unsigned {
            return Ok(None);
        }
        let repository = repository.ok_or(Error::NoRepository)?;
        // Verify the metadata that is stored in the Raft log.
        let stored = MetadataSource::stored(&repository.metadata)?;
        let datastore = self.directory.join(METADATA);
        let policy = self.attestation_policy()?;
        let read = verify::read(&root, repository, stored, &datastore, &policy, wall_ms).await?;
        self.pin_newer_root(&root, &read).await?;
        // Find the binary among the signed releases, and check that it may be installed.
        let is_match = |release: &&SignedRelease| release.sha256 == binary.digest;
        let release = read
            .releases
            .iter()
            .find(is_match)
            .ok_or_else(|| Error::Unsigned {
                digest: binary.digest,
                url: repository.url.clone(),
            })?;
        release.check_can_run()?;
        running.map_or(Ok(()), |running| release.check_upgrade_from(running))?;
        if version::is_same(&release.manifest.version.to_string(), &binary.version) {
            Ok(Some(release.clone()))
        } else {
            Err(Error::VersionMismatch {
                signed: release.manifest.version.clone(),
                asked: binary.version.clone(),
            })
        }
    }

    /// Verifies the metadata in `files` and returns the releases that it lists, without changing
    /// what this host has accepted. If the host's pinned root differs from the root of
    /// `repository`, the metadata must verify against both.
    pub async fn read_repository(
        &self,
        repository: &Repository,
        files: MetadataSource,
        wall_ms: u64,
    ) -> Result<VerifiedRepository, Error> {
        let offered = repository.root.as_bytes();
        // Passing `None` reads the pinned root without pinning the offered one.
        let pinned = self.root(None).await?.filter(|pinned| pinned != offered);
        let mut trusted_root = offered;
        if let Some(pinned) = &pinned {
            // Check that a new host, which has no accepted metadata, could start from the offered
            // root.
            let empty = self.scratch_datastore(false).await?;
            let files = files.clone();
            let no_policy = AttestationPolicy::default();
            verify::read(
                offered,
                repository,
                files,
                empty.path(),
                &no_policy,
                wall_ms,
            )
            .await?;
            trusted_root = pinned;
        }
        // Start from a copy of the accepted metadata, so that older versions are rejected.
        let datastore = self.scratch_datastore(true).await?;
        let (datastore, policy) = (datastore.path(), self.attestation_policy()?);
        let mut read =
            verify::read(trusted_root, repository, files, datastore, &policy, wall_ms).await?;
        read.allows_unsigned = self.allows_unsigned;
        let unpacked = Repository {
            metadata: read.metadata,
            ..repository.clone()
        };
        read.metadata = run_blocking(move || packing::pack(unpacked)).await?;
        Ok(read)
    }

    /// Returns the configuration error that would make this host reject every signed release, if
    /// any. Blocking.
    pub fn config_error(configured: &FetchConfig) -> Option<String> {
        let policy = Self::new(PathBuf::new(), configured).attestation_policy();
        policy.err().map(|error| error.to_string())
    }

    /// Loads the attestation policy: the evidence about a release's build that this host requires.
    /// Its files are read again on every call.
    fn attestation_policy(&self) -> Result<AttestationPolicy, Error> {
        Ok(AttestationPolicy {
            builders: self.builders()?,
            verifiers: public_keys(&self.verifiers, Error::Verifiers)?,
            rebuilt: self.rebuilt.as_deref().map(rebuilt).transpose()?,
        })
    }

    /// Returns the builders whose certificates this host requires, or `None` if none are
    /// configured.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn builders(&self) -> Result<Option<Builders>, Error> {
        // The keys form a set, so the same key in two files counts as one builder.
        let keys = public_keys(&self.builders, Error::Builders)?;
        let Some(key_count) = NonZeroUsize::new(keys.len()) else {
            return Ok(None);
        };
        let needed = self.builders_needed.unwrap_or(key_count);
        if needed <= key_count {
            Ok(Some(Builders { keys, needed }))
        } else {
            Err(Error::Builders(format!(
                "`origins.builders_needed` is {needed}, but the number of distinct keys is {key_count}"
            )))
        }
    }

    /// Pins the newer root that verification reached, if any. Keys that it removed stay untrusted,
    /// even if the log later presents an older root.
    async fn pin_newer_root(
        &self,
        root: &[u8],
        verified: &VerifiedRepository,
    ) -> Result<(), Error> {
        let Some(newer) = &verified.newer_root else {
            return Ok(());
        };
        if newer.as_bytes() == root {
            return Ok(());
        }
        let (path, newer) = (self.directory.join(ROOT), newer.clone());
        let stored = run_blocking(move || {
            let _guard = ROOT_WRITE_LOCK.locked();
            write_durably(&path, newer.as_bytes(), 0o600)
        });
        stored.await.map_err(Error::Io)
    }

    /// Creates a temporary metadata directory. It holds a copy of this host's accepted metadata if
    /// `copied` is set, and is empty otherwise.
    ///
    /// A read-only query must not advance the stored metadata. The host would then reject the older
    /// metadata in the log, which it may be using to stage a release.
    async fn scratch_datastore(&self, copied: bool) -> Result<TempDir, Error> {
        let directory = self.directory.clone();
        let task = run_blocking(move || {
            let scratch = tempfile::tempdir_in(&directory)
                .map_err(io_context("create a temporary directory in", &directory))?;
            if !copied {
                return Ok(scratch);
            }
            let stored = directory.join(METADATA);
            fs::create_dir_all(&stored).map_err(io_context("create the directory", &stored))?;
            for entry in fs::read_dir(&stored).map_err(io_context("list", &stored))? {
                let entry = entry.map_err(io_context("list", &stored))?;
                let copied = fs::copy(entry.path(), scratch.path().join(entry.file_name()));
                copied.map_err(io_context("copy", &entry.path()))?;
            }
            Ok(scratch)
        });
        task.await.map_err(Error::Io)
    }
}

/// Reads the digests from a file in `sha256sum` format. Lines that do not start with a digest are
/// ignored.
fn rebuilt(list: &Path) -> Result<BTreeSet<Digest>, Error> {
    let text = aegis_updates_host_os::files::read_text(list);
    let text = text.map_err(|error| {
        Error::Unreadable(format!("origins.rebuilt: {}: {error}", list.display()))
    })?;
    let first_words = text
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    Ok(first_words.filter_map(|word| word.parse().ok()).collect())
}

fn public_keys(
    files: &[PathBuf],
    invalid: fn(String) -> Error,
) -> Result<BTreeSet<Vec<u8>>, Error> {
    let key = |path: &PathBuf| {
        let key = aegis_updates_host_os::files::read_pem(path)
            .map_err(pem::Error::Io)
            .and_then(|text| SubjectPublicKeyInfoDer::from_pem_slice(text.as_bytes()));
        let key = key.map_err(|error| invalid(format!("{}: {error}", path.display())))?;
        Ok(key.to_vec())
    };
    files.iter().map(key).collect()
}

/// Selects the first root to pin. A compromised member could offer a root of its own, so if the
/// join token named a root (`expected`), only that one is accepted.
fn first_root<'a>(offered: &'a Repository, expected: Option<&[u8]>) -> Result<&'a str, Error> {
    let Some(expected) = expected else {
        return Ok(&offered.root);
    };
    let files = offered.metadata.files.iter();
    let roots = files.filter(|(name, _)| name.ends_with("root.json"));
    let mut roots = roots.map(|(_, text)| text).chain([&offered.root]);
    let is_match = |root: &&String| Digest::of(root.as_bytes()).to_string().as_bytes() == expected;
    let matching_root = roots.find(is_match).map(String::as_str);
    matching_root.ok_or_else(|| Error::RootMismatch {
        url: offered.url.clone(),
    })
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::releases::repository::Metadata;

    use super::*;

    #[test]
    fn missing_policy_files_are_reported_as_config_errors() {
        assert_eq!(Keyring::config_error(&FetchConfig::default()), None);
        for (key, value) in [
            ("builders", "['/absent']"),
            ("tee_verifiers", "['/absent']"),
            ("rebuilt", "'/absent'"),
        ] {
            let configured = toml::from_str(&format!("{key} = {value}")).unwrap();
            let message = Keyring::config_error(&configured).unwrap();
            assert!(
                message.contains(key) && message.contains("/absent"),
                "{message}"
            );
        }
    }

    /// The host may join after a compromised member has written its own repository to the log.
    #[tokio::test]
    async fn first_root_must_match_the_join_token() {
        let offered = |root: &str| Repository {
            url: "https://a.example".to_owned(),
            product: "aegis-server".to_owned(),
            root: root.to_owned(),
            metadata: Metadata {
                files: [("2.root.json".to_owned(), "newer".to_owned())].into(),
                ..Metadata::default()
            },
            window: None,
            cohorts: BTreeSet::new(),
        };
        // Each case: the root named in the join token, the root offered in the log, and the root
        // that gets pinned.
        for (expected, root, pinned_root) in [
            ("first", "first", Some("first")),
            ("newer", "first", Some("newer")),
            ("first", "hostile", None),
        ] {
            let directory = tempfile::tempdir().unwrap();
            Keyring::set_expected_root(directory.path(), &Digest::of(expected.as_bytes())).unwrap();
            let keyring = Keyring::new(directory.path().to_owned(), &FetchConfig::default());
            let pinned = keyring.root(Some(&offered(root))).await;
            let pinned = pinned.ok().flatten();
            assert_eq!(
                pinned.as_deref(),
                pinned_root.map(str::as_bytes),
                "{expected}"
            );
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_first_pins_all_succeed() {
        let repository = Repository {
            url: String::new(),
            product: String::new(),
            root: "first".repeat(1 << 10),
            metadata: Metadata::default(),
            window: None,
            cohorts: BTreeSet::new(),
        };
        for _ in 0..20 {
            let directory = tempfile::tempdir().unwrap();
            let keyring = Keyring::new(directory.path().to_owned(), &FetchConfig::default());
            let pins = (0..8).map(|_| keyring.root(Some(&repository)));
            for root in futures_util::future::join_all(pins).await {
                assert!(root.unwrap().is_some());
            }
        }
    }
}
