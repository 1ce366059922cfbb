//! Creates, renews and rotates the root of a signed release repository. The root is the metadata
//! file that lists the trusted keys of each role.

use std::collections::{BTreeSet, HashMap};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use aws_lc_rs::rand::SystemRandom;
use tough::editor::RepositoryEditor;
use tough::editor::signed::SignedRole;
use tough::key_source::KeySource;
use tough::schema::decoded::{Decoded, Hex};
use tough::schema::key::Key;
use tough::schema::{KeyHolder, RoleKeys, RoleType, Root};

use super::editor::{LocalRepository, expiry_after, key_sources, next_version, tuf_error};
use super::keys::KeyFile;

const TUF_SPEC_VERSION: &str = "1.0.0";

impl LocalRepository {
    /// Creates an empty repository and returns the path of its root. Each later root must be signed
    /// by `threshold` of the `root_keys`.
    pub async fn init(
        &self,
        root_keys: &[PathBuf],
        threshold: u64,
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<PathBuf> {
        if self.metadata_dir().exists() {
            bail!(
                "{} already contains a release repository",
                self.directory.display()
            );
        }
        let threshold = NonZeroU64::new(threshold).context("the threshold must be at least 1")?;
        let mut root = Root {
            spec_version: TUF_SPEC_VERSION.to_owned(),
            consistent_snapshot: true,
            version: NonZeroU64::MIN,
            expires: expiry_after(self.now(), validity)?,
            keys: HashMap::new(),
            roles: HashMap::new(),
            _extra: HashMap::new(),
        };
        // The three release roles share `keys`, and each needs one signature (`NonZeroU64::MIN`).
        let role_keys = [
            (RoleType::Root, root_keys, threshold),
            (RoleType::Snapshot, keys, NonZeroU64::MIN),
            (RoleType::Targets, keys, NonZeroU64::MIN),
            (RoleType::Timestamp, keys, NonZeroU64::MIN),
        ];
        for (role, files, threshold) in role_keys {
            assign_keys(&mut root, role, files, threshold).await?;
        }
        let signed = sign_root(root.clone(), &root, root_keys, "--root-key").await?;
        self.write_root(signed).await?;
        let root = self.root_path()?;
        let editor = RepositoryEditor::new(&root).await.map_err(tuf_error)?;
        self.sign(editor, NonZeroU64::MIN, keys, validity).await?;
        Ok(root)
    }

    async fn write_root(&self, root: SignedRole<Root>) -> anyhow::Result<()> {
        // `true` selects consistent snapshots, so the file is named `N.root.json`.
        let written = root.write(self.metadata_dir(), true).await;
        written.map_err(tuf_error)
    }

    /// Renews the root, and replaces the release signing keys with `keys`. Clients learn of them by
    /// following the new root.
    pub async fn rotate(
        &self,
        root_keys: &[PathBuf],
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        self.rotate_root(root_keys, &[], keys, validity).await
    }

    /// Like `rotate`, but also replaces the root keys with `new_root_keys`, if there are any. The
    /// threshold stays the same.
    pub async fn rotate_root(
        &self,
        root_keys: &[PathBuf],
        new_root_keys: &[PathBuf],
        keys: &[PathBuf],
        validity: Duration,
    ) -> anyhow::Result<()> {
        let (repository, _) = self.load().await?;
        let version = next_version(&repository);
        let mut root = repository.root().signed.clone();
        root.version = root.version.saturating_add(1);
        root.expires = expiry_after(self.now(), validity)?;
        for role in [RoleType::Snapshot, RoleType::Targets, RoleType::Timestamp] {
            assign_keys(&mut root, role, keys, NonZeroU64::MIN).await?;
        }
        if !new_root_keys.is_empty() {
            let threshold = root_threshold(&root);
            assign_keys(&mut root, RoleType::Root, new_root_keys, threshold).await?;
        }
        // Drop the keys that no role uses any more.
        let used: Vec<_> = root
            .roles
            .values()
            .flat_map(|role| role.keyids.clone())
            .collect();
        root.keys.retain(|id, _| used.contains(id));
        // A client accepts a root that both the previous root's keys and its own have signed.
        let previous = &repository.root().signed;
        let mut signed = sign_root(root.clone(), previous, root_keys, "--root-key").await?;
        if !new_root_keys.is_empty() {
            let by_new_keys =
                sign_root(root.clone(), &root, new_root_keys, "--new-root-key").await?;
            let by_both = by_new_keys.add_old_signatures(signed.signed().signatures.clone());
            signed = by_both.map_err(tuf_error)?;
        }
        self.write_root(signed).await?;
        let editor = RepositoryEditor::from_repo(self.root_path()?, repository).await;
        let editor = editor.map_err(tuf_error)?;
        self.sign(editor, version, keys, validity).await
    }
}

fn root_threshold(root: &Root) -> NonZeroU64 {
    root.roles
        .get(&RoleType::Root)
        .map_or(NonZeroU64::MIN, |role| role.threshold)
}

/// Signs `root`. Fails unless `keys` meet the threshold of the root role in `authority`. `flag` is
/// the option that supplied the keys.
async fn sign_root(
    root: Root,
    authority: &Root,
    keys: &[PathBuf],
    flag: &str,
) -> anyhow::Result<SignedRole<Root>> {
    let mut authorized_key_ids = BTreeSet::new();
    for file in keys {
        let id = load_key_id(file).await?.0;
        let role = authority.roles.get(&RoleType::Root);
        if role.is_some_and(|role| role.keyids.contains(&id)) {
            authorized_key_ids.insert(id.to_vec());
        }
    }
    let (needed, given) = (root_threshold(authority).get(), authorized_key_ids.len());
    if (given as u64) < needed {
        bail!(
            "not enough root keys: {needed} required, {given} of those given are current; pass the repository's root keys with `{flag}`"
        );
    }
    let (holder, signers) = (KeyHolder::Root(authority.clone()), key_sources(keys));
    let signed = SignedRole::new(root, &holder, &signers, &SystemRandom::new()).await;
    signed.map_err(tuf_error)
}

async fn load_key_id(file: &Path) -> anyhow::Result<(Decoded<Hex>, Key)> {
    let key = KeyFile(file.to_owned()).as_sign().await;
    let key = key.map_err(anyhow::Error::msg)?.tuf_key();
    let id = key.key_id().map_err(tuf_error)?;
    Ok((id, key))
}

/// Assigns these keys and this signature threshold to `role`.
async fn assign_keys(
    root: &mut Root,
    role: RoleType,
    files: &[PathBuf],
    threshold: NonZeroU64,
) -> anyhow::Result<()> {
    let mut keyids = Vec::new();
    for file in files {
        let (id, key) = load_key_id(file).await?;
        root.keys.insert(id.clone(), key);
        // A duplicate key counts only once toward the threshold.
        if !keyids.contains(&id) {
            keyids.push(id);
        }
    }
    if (keyids.len() as u64) < threshold.get() {
        let key_count = keyids.len();
        bail!("the {role} role needs {threshold} distinct keys, but has {key_count}");
    }
    let keys = RoleKeys {
        keyids,
        threshold,
        _extra: HashMap::new(),
    };
    root.roles.insert(role, keys);
    Ok(())
}
