//! Tests that a host rejects attacks on releases that are signed with The Update Framework (TUF).
//! The attacker controls the web server, a mirror or the Raft log. A repository's root is the
//! metadata file that lists its trusted keys, and the host's keyring stores the metadata that it
//! has verified.
//!
//! Each attack has a control: the same setup without the tampering, which the host accepts. The
//! last test checks that a failed attempt to add a release changes nothing.
//!
//! This file also defines `RepositoryFixture`, which the other signing tests share. Its default
//! repository is named `repository`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host_release::keys::keygen;
use aegis_updates_host_release::{
    Client, FetchConfig, Keyring, LocalRepository, MetadataSource, TrustError, VerifiedRepository,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::Origins;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::releases::builders::Builders;
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::platform;
use aegis_updates_model::releases::repository::{Metadata, Repository};
use semver::Version;
use tempfile::TempDir;

/// The validity period of the test metadata.
pub const YEAR: Duration = Duration::from_secs(365 * 86_400);
/// A wall time in milliseconds, long before the test metadata expires.
pub const NOW: u64 = 1_000_000;

/// A temporary directory of release repositories and keys, and the keyring of one host that
/// verifies them.
pub struct RepositoryFixture {
    directory: TempDir,
    pub keyring: Keyring,
}

pub fn manifest(version: &str) -> Manifest {
    Manifest {
        product: "aegis-server".to_owned(),
        version: version.parse().unwrap(),
        platform: platform(),
        program: None,
        notes: None,
        revoked: None,
        superseded_by: None,
        cohort: None,
        not_before: None,
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        certificates: Vec::new(),
        critical: Vec::new(),
        provenance: None,
        irreversible: false,
    }
}

/// Returns the binary that `RepositoryFixture::sign` signs for this version.
pub fn binary(version: &str) -> Binary {
    Binary {
        version: version.to_owned(),
        digest: Digest::of(version.as_bytes()),
    }
}

impl RepositoryFixture {
    /// Creates a repository named `repository` with release 1.0.0 signed.
    pub async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(directory.path().join("host"), &FetchConfig::default());
        fs::create_dir(directory.path().join("host")).unwrap();
        let fixture = Self { directory, keyring };
        fixture.create_repository("repository").await;
        fixture
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Creates a repository with its own keys, and signs release 1.0.0 in it.
    pub async fn create_repository(&self, name: &str) {
        let (root, key) = (self.path(&format!("{name}.root")), self.key_path(name));
        keygen(&root).unwrap();
        keygen(&key).unwrap();
        // The root has one key and a signature threshold of 1.
        let created = LocalRepository::new(self.path(name))
            .init(&[root], 1, &[key], YEAR)
            .await;
        created.unwrap();
        self.sign(name, &manifest("1.0.0")).await;
    }

    /// Returns the path of the named repository's release signing key.
    pub fn key_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.key"))
    }

    /// Replaces the host's configuration.
    pub fn with_config(self, config: &FetchConfig) -> Self {
        Self {
            keyring: Keyring::new(self.path("host"), config),
            ..self
        }
    }

    /// Adds and signs a release. The binary's content is its version string.
    pub async fn sign(&self, name: &str, manifest: &Manifest) {
        self.try_sign(name, manifest).await.unwrap();
    }

    pub async fn try_sign(&self, name: &str, manifest: &Manifest) -> Result<(), String> {
        let file = self.path("program");
        fs::write(&file, manifest.version.to_string()).unwrap();
        let editor = LocalRepository::new(self.path(name));
        editor
            .add(&file, manifest, &[self.key_path(name)], YEAR)
            .await
            .map_err(|error| format!("{error:#}"))
    }

    /// Returns the builders whose certificates the host requires.
    pub fn builders(&self) -> Builders {
        self.keyring.builders().unwrap().unwrap()
    }

    /// Replaces the repository `to` with a copy of `from`.
    pub fn copy(&self, from: &str, to: &str) {
        let _ = fs::remove_dir_all(self.path(to));
        let copied = std::process::Command::new("cp")
            .arg("-r")
            .args([self.path(from), self.path(to)])
            .status();
        assert!(copied.unwrap().success());
    }

    /// Returns the settings that an administrator would pin: the root of `name`, and the URL of the
    /// default repository.
    pub fn pinned(&self, name: &str) -> Repository {
        let root = LocalRepository::new(self.path(name)).root_path().unwrap();
        Repository {
            url: format!("file://{}", self.path("repository").display()),
            product: "aegis-server".to_owned(),
            root: fs::read_to_string(root).unwrap(),
            metadata: Metadata::default(),
            window: None,
            cohorts: BTreeSet::new(),
        }
    }

    /// Reads and verifies a repository with the host's keyring, at this wall time.
    pub async fn read_at(
        &self,
        repository: &Repository,
        wall_ms: u64,
    ) -> Result<VerifiedRepository, TrustError> {
        let origins = Origins::parse(["file://"]).unwrap();
        let client = Client::new(origins, &FetchConfig::default(), Duration::from_secs(1)).unwrap();
        self.keyring
            .read_repository(repository, MetadataSource::from_client(client), wall_ms)
            .await
    }

    /// Verifies metadata that was supplied as copied files.
    pub async fn read_copied(
        &self,
        files: BTreeMap<String, String>,
    ) -> Result<VerifiedRepository, TrustError> {
        let repository = self.pinned("repository");
        let files = MetadataSource::InMemory(files.into());
        self.keyring.read_repository(&repository, files, NOW).await
    }

    /// Reads the default repository and returns it as the cluster state would store it.
    pub async fn stored_repository(&self) -> Repository {
        let repository = self.pinned("repository");
        let result = self.read_at(&repository, NOW).await.unwrap();
        Repository {
            metadata: result.metadata,
            ..repository
        }
    }

    /// Reads a repository's metadata with a fresh keyring, which has no earlier state to compare.
    pub async fn metadata(&self, name: &str) -> Metadata {
        let fresh_dir = tempfile::tempdir().unwrap();
        let keyring = Keyring::new(fresh_dir.path().to_owned(), &FetchConfig::default());
        let first_root_path = self.path(&format!("{name}/metadata/1.root.json"));
        let repository = Repository {
            url: format!("file://{}", self.path(name).display()),
            root: fs::read_to_string(first_root_path).unwrap(),
            ..self.pinned(name)
        };
        let origins = Origins::parse(["file://"]).unwrap();
        let client = Client::new(origins, &FetchConfig::default(), Duration::from_secs(1)).unwrap();
        let result = keyring
            .read_repository(&repository, MetadataSource::from_client(client), NOW)
            .await;
        result.unwrap().metadata
    }

    /// Expects reading the default repository to fail, and returns `code: message`.
    pub async fn read_error(&self) -> String {
        let result = self.read_at(&self.pinned("repository"), NOW).await;
        format_error(&result.map(|result| result.releases).unwrap_err())
    }

    /// Returns whether the host, running 0.9.0, accepts this binary.
    pub async fn verify_binary(&self, binary: &Binary) -> Result<(), String> {
        let stored = self.stored_repository().await;
        let verified = self
            .keyring
            .verify_release(binary, Some("0.9.0"), Some(&stored), NOW)
            .await;
        verified.map(drop).map_err(|error| format_error(&error))
    }
}

fn format_error(error: &TrustError) -> String {
    format!("{}: {error}", error.code())
}

#[tokio::test]
async fn unsigned_or_relabelled_binary_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
    let rejection = fixture.verify_binary(&binary("6.6.6")).await.unwrap_err();
    assert!(rejection.starts_with("release_unsigned: "), "{rejection}");
    // A signed binary under a newer version would look like an update although nothing changed.
    let renamed = Binary {
        version: "1.1.0".to_owned(),
        ..binary("1.0.0")
    };
    let rejection = fixture.verify_binary(&renamed).await.unwrap_err();
    assert!(rejection.starts_with("other_version: "), "{rejection}");
}

#[tokio::test]
async fn repository_with_foreign_root_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
    // The replacement is complete and validly signed, but with other keys.
    fixture.create_repository("other").await;
    fixture.sign("other", &manifest("6.6.6")).await;
    fixture.copy("other", "repository");
    let attacker_repository = fixture.pinned("other");
    let rejection = fixture
        .read_at(&attacker_repository, NOW)
        .await
        .map(|result| result.releases);
    assert!(
        matches!(rejection, Err(TrustError::Untrusted { .. })),
        "{rejection:?}"
    );
    // A host without a root trusts the first one that it receives.
    let fresh = Keyring::new(fixture.path("fresh"), &FetchConfig::default());
    fs::create_dir(fixture.path("fresh")).unwrap();
    let fixture = RepositoryFixture {
        keyring: fresh,
        ..fixture
    };
    assert!(fixture.read_at(&attacker_repository, NOW).await.is_ok());
    let without_repository = fixture
        .keyring
        .verify_release(&binary("6.6.6"), None, None, NOW)
        .await;
    assert!(
        without_repository.is_ok(),
        "without a repository, there is nothing to verify against"
    );
}

#[tokio::test]
async fn metadata_rollback_attack_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    fixture.copy("repository", "older");
    fixture.sign("repository", &manifest("1.1.0")).await;
    assert_eq!(fixture.verify_binary(&binary("1.1.0")).await, Ok(()));
    fixture.copy("older", "repository");
    let rejection = fixture.read_error().await;
    assert!(rejection.starts_with("metadata_older: "), "{rejection}");
}

#[tokio::test]
async fn freeze_attack_with_expired_metadata_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    let pinned = fixture.pinned("repository");
    let result = fixture.read_at(&pinned, NOW).await.unwrap();
    assert!(
        fixture
            .read_at(&pinned, result.expires_wall_ms - 1)
            .await
            .is_ok()
    );
    let expired_result = fixture.read_at(&pinned, result.expires_wall_ms).await;
    let rejection = expired_result.map(|result| result.releases).unwrap_err();
    assert!(
        matches!(rejection, TrustError::Expired { .. }),
        "{rejection}"
    );
    assert_eq!(rejection.code(), "metadata_expired");
    assert!(
        rejection.to_string().contains("release renew"),
        "{rejection}"
    );
    // A host also checks expiry just before it downloads a release, using the cluster's wall time.
    let stored = fixture.stored_repository().await;
    let old = binary("1.0.0");
    let staged = fixture
        .keyring
        .verify_release(&old, None, Some(&stored), result.expires_wall_ms);
    assert!(matches!(staged.await, Err(TrustError::Expired { .. })));
}

#[tokio::test]
async fn mix_and_match_attack_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    fixture.sign("repository", &manifest("1.1.0")).await;
    assert_eq!(fixture.verify_binary(&binary("1.1.0")).await, Ok(()));
    // Replace the newest targets metadata with an older file that is also validly signed.
    let metadata = fixture.path("repository/metadata");
    let names = fs::read_dir(&metadata).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut targets: Vec<String> = names
        .filter(|name| name.ends_with(".targets.json"))
        .collect();
    targets.sort();
    fs::copy(
        metadata.join(&targets[0]),
        metadata.join(&targets[targets.len() - 1]),
    )
    .unwrap();
    let rejection = fixture.read_error().await;
    assert!(rejection.starts_with("metadata_mixed: "), "{rejection}");
}

#[tokio::test]
async fn oversized_or_modified_metadata_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    let timestamp = fixture.path("repository/metadata/timestamp.json");
    let original = fs::read_to_string(&timestamp).unwrap();
    for (tampered, code) in [
        (" ".repeat(4 << 20) + &original, "metadata_endless: "),
        (
            original.replace("\"version\": 2", "\"version\": 9"),
            "metadata_unsigned: ",
        ),
    ] {
        assert_ne!(tampered, original);
        fs::write(&timestamp, tampered).unwrap();
        let rejection = fixture.read_error().await;
        assert!(rejection.starts_with(code), "{rejection}");
    }
    fs::write(&timestamp, original).unwrap();
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
}

#[tokio::test]
async fn wrong_product_platform_or_critical_field_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    let manifest_with = |version: &str, change: fn(&mut Manifest)| {
        let mut manifest = manifest(version);
        change(&mut manifest);
        manifest
    };
    let product = manifest_with("2.0.0", |manifest| manifest.product = "other".to_owned());
    let platform = manifest_with("2.1.0", |manifest| {
        manifest.platform = "sparc-linux".to_owned()
    });
    // `critical` lists the fields that a host must understand, and `needs` is unknown.
    let critical = manifest_with("2.2.0", |manifest| {
        manifest.critical = vec!["needs".to_owned()]
    });
    for manifest in [&product, &platform, &critical] {
        fixture.sign("repository", manifest).await;
        let version = manifest.version.to_string();
        let rejection = fixture.verify_binary(&binary(&version)).await;
        assert!(rejection.is_err(), "{version}");
    }
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
}

#[tokio::test]
async fn revoked_release_is_rejected() {
    let fixture = RepositoryFixture::new().await;
    fixture.sign("repository", &manifest("1.1.0")).await;
    assert_eq!(fixture.verify_binary(&binary("1.1.0")).await, Ok(()));
    let editor = LocalRepository::new(fixture.path("repository"));
    let keys = [fixture.key_path("repository")];
    let revoked = editor
        .revoke(&Version::new(1, 1, 0), "it loses writes", &keys, YEAR)
        .await;
    revoked.unwrap();
    let rejection = fixture.verify_binary(&binary("1.1.0")).await.unwrap_err();
    assert!(rejection.starts_with("revoked: "), "{rejection}");
    assert!(rejection.ends_with("it loses writes"), "{rejection}");
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
    assert!(
        editor
            .revoke(&Version::new(9, 9, 9), "no", &keys, YEAR)
            .await
            .is_err()
    );
}

#[tokio::test]
async fn failed_add_leaves_repository_unchanged() {
    let fixture = RepositoryFixture::new().await;
    let editor = LocalRepository::new(fixture.path("repository"));
    let file = fixture.path("program");
    fs::write(&file, "other bytes").unwrap();
    let count_files = || {
        fs::read_dir(fixture.path("repository/targets"))
            .unwrap()
            .count()
    };
    let before = count_files();
    let add = async |version: &str, key: &str| {
        let (manifest, keys) = (manifest(version), [fixture.path(key)]);
        let added = editor.add(&file, &manifest, &keys, YEAR);
        added.await.unwrap_err().to_string()
    };
    // Adding fails if the version is already signed with other content, or if the root key signs
    // it.
    let replaced = add("1.0.0", "repository.key").await;
    assert!(replaced.contains("already signed"), "{replaced}");
    let unsigned = add("1.1.0", "repository.root").await;
    assert!(unsigned.contains("not authorized to sign"), "{unsigned}");
    assert_eq!(count_files(), before);
}
