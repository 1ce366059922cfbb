//! Creates and edits a signed release repository, for publishers that have no tooling of their own
//! for The Update Framework (TUF).
//!
//! The result is a plain directory that any web server can serve. It is standard TUF, so other
//! tools, such as `tuftool`, can take over. The root is the metadata file that lists the trusted
//! keys of each role (root, targets, snapshot and timestamp). A target is a signed release file,
//! and its custom metadata holds the release's manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::releases::manifest::Manifest;
use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use semver::Version;
use serde_json::Value;
use tough::editor::RepositoryEditor;
use tough::key_source::KeySource;
use tough::schema::Target;
use tough::{ExpirationEnforcement, RepositoryLoader, TargetName};
use url::Url;

use super::keys::KeyFile;
use super::verify::format_chain;

/// Edits a release repository in a local directory.
///
/// Methods that sign metadata take the signing key files (`keys`) and how long the new metadata
/// stays valid.
pub struct LocalRepository {
    pub(super) directory: PathBuf,
    /// The time from which expiries count. `None` means the system clock.
    now: Option<Timestamp>,
}

fn target_name(manifest: &Manifest) -> String {
    format!(
        "{}-{}-{}",
        manifest.product, manifest.version, manifest.platform
    )
}

impl LocalRepository {
    pub const fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            now: None,
        }
    }

    /// Returns an editor that acts as if it were `now`.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn at(self, now: Timestamp) -> Self {
        Self {
            now: Some(now),
            ..self
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.now.unwrap_or_else(Timestamp::now)
    }

    /// Returns how long the newest root remains valid.
    pub async fn root_validity(&self) -> anyhow::Result<Duration> {
        let (repository, _) = self.load().await?;
        let left = repository.root().signed.expires.duration_since(self.now());
        Ok(left.try_into().unwrap_or_default())
    }

    pub(super) fn metadata_dir(&self) -> PathBuf {
        self.directory.join("metadata")
    }

    /// Returns the path of the root to pin: the `N.root.json` with the highest version.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn root_path(&self) -> anyhow::Result<PathBuf> {
        let metadata = self.metadata_dir();
        let entries = fs::read_dir(&metadata)
            .with_context(|| format!("invalid repository {}", self.directory.display()))?;
        let root_version = |path: &Path| {
            let name = path.file_name()?.to_str()?;
            name.strip_suffix(".root.json")?.parse::<u64>().ok()
        };
        let roots = entries.filter_map(|entry| {
            let path = entry.ok()?.path();
            Some((root_version(&path)?, path))
        });
        let newest = roots.max();
        let newest = newest.with_context(|| format!("no root.json in {}", metadata.display()))?;
        Ok(newest.1)
    }

    /// Returns the metadata files that a client needs to get from any root to the newest releases,
    /// by name.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn newest_metadata(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let directory = self.metadata_dir();
        let location = || directory.display().to_string();
        let mut names = Vec::new();
        for entry in fs::read_dir(&directory).with_context(location)? {
            let name = entry.with_context(location)?.file_name();
            names.push(name.to_string_lossy().into_owned());
        }
        let read = |name: String| {
            let text = fs::read_to_string(directory.join(&name)).with_context(location)?;
            Ok((name, text))
        };
        newest(names).into_iter().map(read).collect()
    }

    /// Returns the manifest with which this product, version and platform are signed.
    pub async fn signed_manifest(&self, manifest: &Manifest) -> anyhow::Result<Option<Manifest>> {
        let (repository, _) = self.load().await?;
        let name = target_name(manifest);
        let mut existing = ExistingRelease::all(&repository).into_iter();
        Ok(existing.find(|it| it.name == name).map(|it| it.manifest))
    }

    /// Copies `file` into the repository and signs it as the release that `manifest` describes.
    ///
    /// A release that is signed again keeps the restrictions that `manifest` omits. An empty
    /// `cohort` or `not_before` removes that restriction.
    pub async fn add(
        &self,
        file: &Path,
        manifest: &Manifest,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        let mut target = Target::from_path(file).await.map_err(tuf_error)?;
        let sha256 = hex::encode(&target.hashes.sha256).parse();
        let sha256: Digest = sha256.map_err(|_| anyhow!("invalid SHA-256 digest"))?;
        // If the file is an archive, the manifest holds the digest of the binary inside it.
        let sha256 = manifest.program.unwrap_or(sha256);
        let name = target_name(manifest);
        // A release name must always refer to the same binary, and a binary to the same version.
        let (repository, _) = self.load().await?;
        let existing = ExistingRelease::all(&repository);
        let previous = existing.iter().find(|existing| existing.name == name);
        if previous.is_some_and(|previous| previous.program != sha256) {
            let version = &manifest.version;
            bail!("{version} is already signed with a different binary; use a new version number");
        }
        let conflicting = |existing: &&ExistingRelease| {
            existing.program == sha256 && existing.manifest.version != manifest.version
        };
        if let Some(conflicting) = existing.iter().find(conflicting) {
            let version = &conflicting.manifest.version;
            bail!("this binary is already signed as {version}");
        }
        // If the release is signed again, merge in its earlier manifest.
        let mut manifest = match previous {
            Some(previous) => manifest.clone().merge_previous(&previous.manifest),
            None => manifest.clone(),
        };
        manifest.cohort.take_if(|cohort| cohort.is_empty());
        manifest.not_before.take_if(|time| time.is_empty());
        if manifest
            .certificates
            .iter()
            .any(|entry| !entry.has_subject(&sha256))
        {
            bail!(
                "a certificate does not match {}: either its builder produced a different binary from the source, or \
                 the certificate is for another release",
                file.display()
            );
        }
        // Store the manifest in the target, copy the file and sign.
        let custom = serde_json::to_value(manifest)?;
        let Value::Object(custom) = custom else {
            bail!("the manifest must be a JSON object");
        };
        target.custom = custom.into_iter().collect();
        let digest = hex::encode(&target.hashes.sha256);
        let path = self.directory.join(format!("targets/{digest}.{name}"));
        let name = TargetName::new(name).map_err(tuf_error)?;
        let is_new = !path.exists();
        fs::copy(file, &path).with_context(|| format!("failed to copy {}", file.display()))?;
        let added = self.edit(keys, validity, |editor| {
            editor.add_target(name, target).map_err(tuf_error).map(drop)
        });
        let added = added.await;
        if added.is_err() && is_new {
            // Signing failed, so do not leave an unsigned file in the repository.
            let _ = fs::remove_file(&path);
        }
        added
    }

    /// Marks a version as revoked, with a reason. Its files stay in the repository.
    pub async fn revoke(
        &self,
        version: &Version,
        why: &str,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        self.set_manifest_field(version, "revoked", why, keys, validity)
            .await
    }

    /// Removes a version and deletes its files.
    pub async fn remove(
        &self,
        version: &Version,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        let (repository, _) = self.load().await?;
        let targets = self.targets_of(&repository, version)?;
        let existing = ExistingRelease::all(&repository);
        let manifests = existing.iter().map(|release| &release.manifest);
        let mut manifests = manifests.filter(|manifest| manifest.version == *version);
        if let Some(restriction) = manifests.find_map(describe_restriction) {
            bail!(
                "{version} {restriction}, and must stay listed so that older clusters learn of that"
            );
        }
        self.edit(keys, validity, |editor| {
            for (name, _) in &targets {
                editor.remove_target(name).map_err(tuf_error)?;
            }
            Ok(())
        })
        .await?;
        for (name, target) in targets {
            let digest = hex::encode(&target.hashes.sha256);
            let path = self
                .directory
                .join(format!("targets/{digest}.{}", name.resolved()));
            aegis_updates_host_os::files::remove_durably(&path)?;
        }
        Ok(())
    }

    /// Marks `version` as superseded, so that clusters install `by` instead.
    pub async fn supersede(
        &self,
        version: &Version,
        replacement: &Version,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        let (repository, _) = self.load().await?;
        // The replacement must exist.
        self.targets_of(&repository, replacement)?;
        if version == replacement {
            bail!("{version} cannot supersede itself");
        }
        check_replacement(&ExistingRelease::all(&repository), version, replacement)?;
        let replacement = replacement.to_string();
        self.set_manifest_field(version, "superseded_by", &replacement, keys, validity)
            .await
    }

    /// Returns the targets of a version, one for each platform. Fails if there are none.
    pub(super) fn targets_of(
        &self,
        repository: &tough::Repository,
        version: &Version,
    ) -> anyhow::Result<Vec<(TargetName, Target)>> {
        let has_version = |target: &Target| {
            let custom = serde_json::to_value(&target.custom).unwrap_or_default();
            Manifest::read(custom).is_ok_and(|manifest| manifest.version == *version)
        };
        let targets = repository
            .all_targets()
            .filter(|(_, target)| has_version(target));
        let targets: Vec<_> = targets
            .map(|(name, target)| (name.clone(), target.clone()))
            .collect();
        if targets.is_empty() {
            bail!("{} has no release {version}", self.directory.display());
        }
        Ok(targets)
    }

    /// Sets a manifest field on every target of a version and signs the result.
    async fn set_manifest_field(
        &self,
        version: &Version,
        field: &str,
        value: &str,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        let (repository, _) = self.load().await?;
        let targets = self.targets_of(&repository, version)?;
        self.edit(keys, validity, |editor| {
            for (name, mut target) in targets {
                let value = Value::String(value.to_owned());
                target.custom.insert(field.to_owned(), value);
                editor.add_target(name, target).map_err(tuf_error)?;
            }
            Ok(())
        })
        .await
    }

    /// Signs the current contents again with a new expiry time.
    pub async fn renew(&self, keys: &[PathBuf], validity: Duration) -> anyhow::Result<()> {
        self.edit(keys, validity, |_| Ok(())).await
    }

    /// Applies `change` to the repository and signs the result as the next metadata version.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    async fn edit(
        &self,
        keys: &[PathBuf],
        validity: Duration,
        change: impl FnOnce(&mut RepositoryEditor) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let (repository, root) = self.load().await?;
        let expires = repository.root().signed.expires;
        if expires <= self.now() {
            bail!(
                "the repository's root expired at {expires}, so no cluster would accept this. Renew it with \
                 `aegis-updates release rotate {} --root-key FILE --key FILE`",
                shell_quote(&self.directory.to_string_lossy())
            );
        }
        let version = next_version(&repository);
        let editor = RepositoryEditor::from_repo(root, repository).await;
        let mut editor = editor.map_err(tuf_error)?;
        change(&mut editor)?;
        self.sign(editor, version, keys, validity).await
    }

    /// Loads the repository and returns it with the path of its newest root.
    pub(super) async fn load(&self) -> anyhow::Result<(tough::Repository, PathBuf)> {
        let root = self.root_path()?;
        let text = fs::read(&root).with_context(|| root.display().to_string())?;
        let directory_url = |name: &str| {
            let path = self.directory.join(name);
            let path = fs::canonicalize(&path).or_else(|error| match error.kind() {
                ErrorKind::NotFound => {
                    fs::create_dir_all(&path).and_then(|()| fs::canonicalize(&path))
                }
                _ => Err(error),
            });
            let path = path.with_context(|| self.directory.display().to_string())?;
            Url::from_directory_path(&path).map_err(|()| anyhow!("invalid path {}", path.display()))
        };
        // Accept expired metadata, so that it can be renewed.
        let loaded =
            RepositoryLoader::new(&text, directory_url("metadata")?, directory_url("targets")?)
                .expiration_enforcement(ExpirationEnforcement::Unsafe)
                .load()
                .await;
        let explain = |error| {
            let remark = super::converted::remark(&self.newest_metadata().unwrap_or_default());
            anyhow!("{:#}{remark}", tuf_error(error))
        };
        Ok((loaded.map_err(explain)?, root))
    }

    /// Signs and writes the targets, snapshot and timestamp metadata with this version.
    pub(super) async fn sign(
        &self,
        mut editor: RepositoryEditor,
        version: NonZeroU64,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        let expires = expiry_after(self.now(), validity)?;
        editor
            .snapshot_version(version)
            .snapshot_expires(expires)
            .timestamp_version(version)
            .timestamp_expires(expires);
        editor.targets_version(version).map_err(tuf_error)?;
        editor.targets_expires(expires).map_err(tuf_error)?;
        let signed = editor.sign(&key_sources(keys)).await;
        let signed = signed.map_err(|error| match error {
            tough::error::Error::SigningKeysNotFound { .. }
            | tough::error::Error::KeysNotFoundInRoot { .. } => {
                anyhow!("this key is not authorized to sign releases; pass the repository's current signing key with `--key`")
            }
            error => tuf_error(error),
        })?;
        signed.write(self.metadata_dir()).await.map_err(tuf_error)
    }
}

/// Describes what clusters learn only from this release's own entry.
fn describe_restriction(manifest: &Manifest) -> Option<&'static str> {
    let restrictions = [
        manifest.revoked.is_some().then_some("is revoked"),
        manifest.irreversible.then_some("is irreversible"),
        manifest.hard_fork.then_some("is a hard fork"),
        manifest.back_up_data.then_some("changes the data format"),
    ];
    restrictions.into_iter().flatten().next()
}

/// Follows the successors of `replacement`, and fails if one is `version` or is revoked. Clusters
/// could then roll none of these releases.
fn check_replacement(
    existing: &[ExistingRelease],
    version: &Version,
    replacement: &Version,
) -> anyhow::Result<()> {
    let (mut pending, mut seen) = (vec![replacement], BTreeSet::new());
    while let Some(next) = pending.pop() {
        if next == version {
            bail!(
                "{replacement} cannot supersede {version}, because it is itself superseded by {version}; choose another release for --by"
            );
        }
        // An already published repository may contain a cycle.
        if !seen.insert(next) {
            continue;
        }
        let manifests = existing.iter().map(|release| &release.manifest);
        for manifest in manifests.filter(|manifest| manifest.version == *next) {
            if manifest.revoked.is_some() {
                let why = if next == replacement {
                    "it is revoked".to_owned()
                } else {
                    format!("it is itself superseded by {next}, which is revoked")
                };
                bail!(
                    "{replacement} cannot supersede {version}, because {why}; choose another release for --by"
                );
            }
            pending.extend(&manifest.superseded_by);
        }
    }
    Ok(())
}

/// Selects the newest file of each role, and every root. A client that trusts an old root needs the
/// whole chain.
pub(super) fn newest(files: impl IntoIterator<Item = String>) -> Vec<String> {
    let (mut names, mut newest) = (Vec::new(), BTreeMap::new());
    for name in files {
        // Versioned files are named `VERSION.ROLE.json`.
        let numbered = name.split_once('.');
        let numbered = numbered.and_then(|(number, role)| {
            let number: u64 = number.parse().ok()?;
            Some((role.to_owned(), number))
        });
        match numbered {
            Some((role, number)) if role != "root.json" => {
                let highest = newest.entry(role).or_insert(number);
                *highest = number.max(*highest);
            }
            _ => names.push(name),
        }
    }
    let newest = newest.into_iter();
    names.extend(newest.map(|(role, number)| format!("{number}.{role}")));
    names
}

/// A release that the repository already contains.
struct ExistingRelease {
    name: String,
    /// The digest of the binary, even if the published file is an archive.
    program: Digest,
    manifest: Manifest,
}

impl ExistingRelease {
    fn all(repository: &tough::Repository) -> Vec<Self> {
        let targets = repository.targets().signed.targets.iter();
        let releases = targets.filter_map(|(name, target)| {
            let custom = serde_json::to_value(&target.custom).ok()?;
            let manifest = Manifest::read(custom).ok()?;
            let file_digest = hex::encode(&target.hashes.sha256).parse().ok()?;
            Some(Self {
                name: name.resolved().to_owned(),
                program: manifest.program.unwrap_or(file_digest),
                manifest,
            })
        });
        releases.collect()
    }
}

/// Returns the next metadata version, which is higher than the current targets, snapshot and
/// timestamp versions.
pub(super) fn next_version(repository: &tough::Repository) -> NonZeroU64 {
    let newest = [
        repository.targets().signed.version,
        repository.snapshot().signed.version,
        repository.timestamp().signed.version,
    ];
    let newest = newest.into_iter().max().unwrap_or(NonZeroU64::MIN);
    newest.saturating_add(1)
}

pub(super) fn key_sources(keys: &[PathBuf]) -> Vec<Box<dyn KeySource>> {
    let source = |key: &PathBuf| Box::new(KeyFile(key.clone())) as Box<dyn KeySource>;
    keys.iter().map(source).collect()
}

/// Returns the expiry time for this validity period, in whole seconds as TUF requires.
pub(super) fn expiry_after(now: Timestamp, validity: Duration) -> anyhow::Result<Timestamp> {
    let expiry = now.as_second().checked_add_unsigned(validity.as_secs());
    let expiry = expiry.and_then(|expiry| Timestamp::from_second(expiry).ok());
    expiry.context("the expiry time is too far in the future")
}

/// Converts an error from `tough`, whose messages include some of their causes but not all.
pub(super) fn tuf_error(error: impl std::error::Error) -> anyhow::Error {
    anyhow!(format_chain(&error))
}
