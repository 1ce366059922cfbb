//! Converts verified metadata to the form that the Raft log stores, and back.
//!
//! Metadata that is too large is rejected here, so it never enters the log.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::Arc;

use aegis_updates_model::base::limits::{
    METADATA_SIZE_MAX, PACKED_TARGETS_SIZE_MAX, TARGETS_SIZE_MAX,
};
use aegis_updates_model::releases::breaking_changes::{declared, is_targets_file};
use aegis_updates_model::releases::expiry::expiries;
use aegis_updates_model::releases::repository::{Metadata, PackedTargets, Repository};
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};

use super::Error;

/// Returns the repository's metadata with its targets file packed. Blocking.
pub(super) fn pack(repository: Repository) -> Result<Metadata, Error> {
    let breaking_changes = declared(&repository.metadata, &repository.product);
    let expiry = expiries(&repository).find(|(role, _)| *role == "targets");
    let mut metadata = repository.metadata;
    let files = metadata.files.iter();
    let targets = files.filter(|(name, _)| is_targets_file(name));
    // An import can include outdated files too.
    let largest = targets.max_by_key(|(_, text)| text.len());
    let name = largest.map(|(name, _)| name.clone());
    if let Some((name, text)) = name.and_then(|name| metadata.files.remove_entry(&name)) {
        check_size(text.len(), TARGETS_SIZE_MAX)?;
        let mut deflated = Vec::new();
        DeflateEncoder::new(text.as_bytes(), Compression::default())
            .read_to_end(&mut deflated)
            .map_err(|error| Error::Unreadable(format!("failed to compress {name}: {error}")))?;
        check_size(deflated.len(), PACKED_TARGETS_SIZE_MAX)?;
        metadata.packed_targets = Some(Arc::new(PackedTargets {
            name,
            deflated: deflated.into(),
            expires_wall_ms: expiry.map(|(_, at_ms)| at_ms),
            breaking_changes,
        }));
    }
    check_size(metadata.size() + repository.root.len(), METADATA_SIZE_MAX)?;
    Ok(metadata)
}

/// Returns every metadata file by name, exactly as it was received.
pub(super) fn unpack(metadata: &Metadata) -> Result<BTreeMap<String, String>, Error> {
    let mut files = metadata.files.clone();
    if let Some(PackedTargets { name, deflated, .. }) = metadata.packed_targets.as_deref() {
        let mut text = String::new();
        // A file that is cut off at the limit fails its verification.
        DeflateDecoder::new(deflated.as_bytes())
            .take(TARGETS_SIZE_MAX as u64)
            .read_to_string(&mut text)
            .map_err(|error| Error::Unreadable(format!("the stored {name} is damaged: {error}")))?;
        files.insert(name.clone(), text);
    }
    Ok(files)
}

const fn check_size(size: usize, limit: usize) -> Result<(), Error> {
    if size > limit {
        return Err(Error::TooLarge { size, limit });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::time::Duration;

    use aegis_updates_model::base::base64::Base64;
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::plans::origins::Origins;
    use aegis_updates_model::plans::spec::Binary;
    use aegis_updates_model::releases::builders::Build;
    use aegis_updates_model::releases::certificate::Certificate;
    use aegis_updates_model::releases::platform;
    use serde_json::json;
    use tough::editor::RepositoryEditor;
    use tough::schema::Target;

    use super::*;
    use crate::trust::editor::next_version;
    use crate::trust::keys::keygen;
    use crate::{Client, FetchConfig, Keyring, LocalRepository, MetadataSource};

    const YEAR: Duration = Duration::from_secs(365 * 86_400);

    fn hash(text: impl ToString) -> Digest {
        Digest::of(text.to_string().as_bytes())
    }

    fn repository(url: String, root: String) -> Repository {
        Repository {
            url,
            product: "aegis-server".to_owned(),
            root,
            metadata: Metadata::default(),
            window: None,
            cohorts: BTreeSet::new(),
        }
    }

    /// Returns release `0.minor.0` with two certificates. Release 1 is a revoked hard fork.
    fn certified_target(minor: u32) -> Target {
        let file = hash(minor);
        let commit = hash(file).to_string();
        let certificates = ["https://ci.example", "https://lab.example"].map(|builder| {
            let build = Build {
                file,
                builder,
                source: "https://git.example/aegis",
                commit: &commit[..40],
            };
            let signature = [0, 1].map(|half| hash(format!("{builder}{file}{half}")).to_string());
            let signature = hex::decode(signature.concat()).unwrap();
            Certificate::signed(&build.statement().unwrap(), &signature)
        });
        let custom = json!({
            "product": "aegis-server",
            "version": format!("0.{minor}.0"),
            "platform": platform(),
            "certificates": certificates,
            "hard_fork": minor == 1,
            "revoked": (minor == 1).then_some("it loses writes"),
        });
        let target = json!({ "length": 1, "hashes": { "sha256": file }, "custom": custom });
        serde_json::from_value(target).unwrap()
    }

    #[tokio::test]
    async fn two_thousand_certified_releases_fit_in_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let [root_key, key, releases] =
            ["root", "key", "releases"].map(|it| directory.path().join(it));
        keygen(&root_key).unwrap();
        keygen(&key).unwrap();
        let keys = [key];
        let local = LocalRepository::new(releases.clone());
        local.init(&[root_key], 1, &keys, YEAR).await.unwrap();
        let (loaded, root) = local.load().await.unwrap();
        let version = next_version(&loaded);
        let mut editor = RepositoryEditor::from_repo(&root, loaded).await.unwrap();
        for minor in 1..=2_000 {
            editor
                .add_target(format!("release-{minor}"), certified_target(minor))
                .unwrap();
        }
        local.sign(editor, version, &keys, YEAR).await.unwrap();

        let url = format!("file://{}", releases.display());
        let mut stored = repository(url, fs::read_to_string(root).unwrap());
        let config = FetchConfig::default();
        let keyring = Keyring::new(directory.path().to_owned(), &config);
        let client = Client::new(Origins::parse(["file://"]).unwrap(), &config, YEAR).unwrap();
        let read = keyring.read_repository(&stored, MetadataSource::from_client(client), 0);
        stored.metadata = read.await.unwrap().metadata;
        let encoded = serde_json::to_vec(&stored).unwrap();
        assert!(encoded.len() < 1_200_000, "{}", encoded.len());
        // A backup holds the row as one value.
        Base64::from(encoded.clone())
            .to_string()
            .parse::<Base64>()
            .unwrap();

        let stored: Repository = serde_json::from_slice(&encoded).unwrap();
        assert!(stored.metadata.revoked.contains_key(&hash(1)));
        assert_eq!(declared(&stored.metadata, &stored.product).len(), 1);
        assert_eq!(expiries(&stored).count(), 4);
        let newest = Binary {
            version: "0.2000.0".to_owned(),
            digest: hash(2_000),
        };
        let verified = keyring.verify_release(&newest, None, Some(&stored), 0);
        assert!(verified.await.unwrap().is_some());
    }

    #[test]
    fn oversized_metadata_is_rejected_before_the_log() {
        let incompressible = String::from_iter((0..50_000).map(|it| hash(it).to_string()));
        for (name, text, limit) in [
            ("2.targets.json", incompressible, PACKED_TARGETS_SIZE_MAX),
            (
                "2.targets.json",
                " ".repeat(TARGETS_SIZE_MAX + 1),
                TARGETS_SIZE_MAX,
            ),
            (
                "2.root.json",
                " ".repeat(METADATA_SIZE_MAX),
                METADATA_SIZE_MAX,
            ),
        ] {
            let mut repository = repository(String::new(), String::new());
            repository.metadata.files.insert(name.to_owned(), text);
            let error = pack(repository).map(drop).unwrap_err();
            assert!(
                matches!(error, Error::TooLarge { limit: it, .. } if it == limit),
                "{error}"
            );
        }
    }
}
