//! Reuses the last verified read of a repository for as long as nothing that it depends on has changed.
//!
//! A read downloads, verifies and compresses the entry of every release. Without this, each preview and
//! each poll would cost more with every release ever published. Staging never uses it.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::files::read_if_present;
use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_model::releases::attestation_policy::AttestationPolicy;
use aegis_updates_model::releases::repository::Repository;
use tokio::time::timeout;
use tough::TransportErrorKind;
use url::Url;

use super::{Error, Keyring, METADATA, MetadataSource, ROOT, VerifiedRepository};
use crate::binary::Client;

const TIMESTAMP: &str = "timestamp.json";
/// Limits what an origin that has stopped responding adds to the full read that follows.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct LastRead {
    inputs: Inputs,
    wall_ms: u64,
    verified: VerifiedRepository,
}

/// What the result of a read depends on, apart from the time and the origin's files.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    repository: Repository,
    is_download: bool,
    policy: AttestationPolicy,
    /// The pinned root, and the accepted files that set the oldest versions that a read may find.
    accepted: Vec<Option<Vec<u8>>>,
}

impl Keyring {
    /// Like `read_repository`, but returns the last result if it still holds. Reads the origin through
    /// `client`, or the copy in `repository` if there is none.
    pub async fn read_or_reuse(
        &self,
        repository: Repository,
        client: Option<Client>,
        wall_ms: u64,
    ) -> Result<VerifiedRepository, Error> {
        let inputs = Inputs {
            repository,
            is_download: client.is_some(),
            policy: self.attestation_policy()?,
            accepted: self.accepted_files().await?,
        };
        let client = client.map(Arc::new);
        let last = self.last_read.locked().clone();
        if let Some(last) = last.filter(|it| it.inputs == inputs && it.holds_at(wall_ms)) {
            let is_current = match &client {
                Some(client) => last.matches_origin(Arc::clone(client)).await,
                None => true,
            };
            if is_current {
                return Ok(last.verified.clone());
            }
            *self.last_read.locked() = None;
        }
        let files = match client {
            Some(client) => MetadataSource::from_client(client),
            None => MetadataSource::stored(&inputs.repository.metadata)?,
        };
        let read = self.read_repository(&inputs.repository, files, wall_ms);
        let verified = read.await?;
        *self.last_read.locked() = Some(Arc::new(LastRead {
            inputs,
            wall_ms,
            verified: verified.clone(),
        }));
        Ok(verified)
    }

    async fn accepted_files(&self) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let metadata = self.directory.join(METADATA);
        let paths = [
            self.directory.join(ROOT),
            metadata.join(TIMESTAMP),
            metadata.join("snapshot.json"),
        ];
        let read = move || {
            let files = paths.iter().map(|path| read_if_present(path));
            files.collect::<Result<Vec<_>, _>>()
        };
        run_blocking(read).await.map_err(Error::Io)
    }
}

impl LastRead {
    /// Whether the metadata is unexpired at `wall_ms`, and the same releases may start as at the read.
    fn holds_at(&self, wall_ms: u64) -> bool {
        let advice = self.verified.metadata.advice.values();
        let mut starts = advice.filter_map(|it| it.not_before_wall_ms);
        wall_ms < self.verified.expires_wall_ms
            && starts.all(|start_ms| (start_ms <= wall_ms) == (start_ms <= self.wall_ms))
    }

    /// Whether the origin has no newer root and the same timestamp. The timestamp names the versions of
    /// all other files, so a client stops there if it is unchanged (TUF 1.0, section 5.4.3.1).
    async fn matches_origin(&self, client: Arc<Client>) -> bool {
        let metadata = &self.verified.metadata;
        let base = self.inputs.repository.url.trim_end_matches('/');
        let url = |name: &str| Url::parse(&format!("{base}/metadata/{name}"));
        let next_root = format!("{}.root.json", metadata.versions.root.saturating_add(1));
        let (Ok(next_root), Ok(timestamp)) = (url(&next_root), url(TIMESTAMP)) else {
            return false;
        };
        let origin = MetadataSource::from_client(client);
        let check = async {
            let root = origin.read_file(&next_root).await;
            if !root.is_err_and(|error| error.kind() == TransportErrorKind::FileNotFound) {
                return false;
            }
            let text = origin.read_file(&timestamp).await;
            text.is_ok_and(|text| metadata.files.get(TIMESTAMP) == Some(&text))
        };
        timeout(CHECK_TIMEOUT, check).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::PathBuf;

    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::plans::origins::Origins;
    use aegis_updates_model::plans::spec::Binary;
    use aegis_updates_model::releases::platform;
    use aegis_updates_model::releases::repository::Metadata;
    use jiff::Timestamp;
    use serde_json::json;
    use tempfile::TempDir;

    use super::*;
    use crate::trust::keys::keygen;
    use crate::{FetchConfig, LocalRepository};

    const YEAR: Duration = Duration::from_secs(365 * 86_400);
    /// The earliest start of every release.
    const START_MS: u64 = 1_000_000;

    /// A repository with release 1.0.0, and a host that has rebuilt it.
    struct Fixture {
        directory: TempDir,
        keyring: Keyring,
        repository: Repository,
    }

    impl Fixture {
        async fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let path = |name| directory.path().join(name);
            keygen(&path("root")).unwrap();
            keygen(&path("key")).unwrap();
            let local = LocalRepository::new(path("releases"));
            let root = local.init(&[path("root")], 1, &[path("key")], YEAR).await;
            fs::write(path("rebuilt"), Digest::of(b"1.0.0").to_string()).unwrap();
            let config = FetchConfig {
                rebuilt: Some(path("rebuilt")),
                ..FetchConfig::default()
            };
            let fixture = Self {
                keyring: Keyring::new(directory.path().to_owned(), &config),
                repository: Repository {
                    url: format!("file://{}", path("releases").display()),
                    product: "aegis-server".to_owned(),
                    root: fs::read_to_string(root.unwrap()).unwrap(),
                    metadata: Metadata::default(),
                    window: None,
                    cohorts: BTreeSet::new(),
                },
                directory,
            };
            fixture.add("1.0.0").await;
            fixture
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        async fn add(&self, version: &str) {
            let manifest = serde_json::from_value(json!({
                "product": "aegis-server",
                "version": version,
                "platform": platform(),
                "not_before": Timestamp::from_millisecond(START_MS as i64).unwrap().to_string(),
            }));
            let manifest = manifest.unwrap();
            let file = self.path("binary");
            fs::write(&file, version).unwrap();
            let local = LocalRepository::new(self.path("releases"));
            let keys = [self.path("key")];
            local.add(&file, &manifest, &keys, YEAR).await.unwrap();
        }

        async fn download(&self, wall_ms: u64) -> Result<VerifiedRepository, Error> {
            let origins = Origins::parse(["file://"]).unwrap();
            let client = Client::new(origins, &FetchConfig::default(), YEAR).unwrap();
            let repository = self.repository.clone();
            let keyring = &self.keyring;
            keyring
                .read_or_reuse(repository, Some(client), wall_ms)
                .await
        }

        async fn stored(&self) -> Repository {
            Repository {
                metadata: self.download(0).await.unwrap().metadata,
                ..self.repository.clone()
            }
        }
    }

    fn is_reused(first: &VerifiedRepository, second: &VerifiedRepository) -> bool {
        Arc::ptr_eq(&first.releases, &second.releases)
    }

    #[tokio::test]
    async fn download_is_reused_until_the_origin_changes() {
        let fixture = Fixture::new().await;
        let first = fixture.download(0).await.unwrap();
        assert!(is_reused(&first, &fixture.download(1).await.unwrap()));

        fixture.add("1.1.0").await;
        assert_eq!(fixture.download(1).await.unwrap().releases.len(), 2);

        let next_root = fixture.path("releases/metadata/2.root.json");
        fs::write(&next_root, "{}").unwrap();
        fixture.download(1).await.unwrap_err();

        fs::remove_file(next_root).unwrap();
        fixture.download(1).await.unwrap();
        fs::remove_dir_all(fixture.path("releases")).unwrap();
        fixture.download(1).await.unwrap_err();
    }

    #[tokio::test]
    async fn read_is_repeated_after_an_earliest_start_or_the_expiry() {
        let fixture = Fixture::new().await;
        let early = fixture.download(START_MS - 1).await.unwrap();
        let due = fixture.download(START_MS).await.unwrap();
        assert!(!is_reused(&early, &due));
        let expired = fixture.download(due.expires_wall_ms).await;
        assert!(matches!(expired, Err(Error::Expired { .. })));
    }

    #[tokio::test]
    async fn changed_policy_file_applies_to_the_next_read() {
        let fixture = Fixture::new().await;
        let rebuilt = fixture.download(0).await.unwrap();
        rebuilt.releases[0].check_can_run().unwrap();
        fs::write(fixture.path("rebuilt"), "").unwrap();
        let withdrawn = fixture.download(0).await.unwrap();
        withdrawn.releases[0].check_can_run().unwrap_err();
    }

    #[tokio::test]
    async fn stored_copy_is_reused_until_the_host_accepts_newer_metadata() {
        let fixture = Fixture::new().await;
        let keyring = &fixture.keyring;
        let older = fixture.stored().await;
        keyring.root(Some(&older)).await.unwrap();
        fixture.add("1.1.0").await;
        let newer = fixture.stored().await;
        let read_older = async || keyring.read_or_reuse(older.clone(), None, 0).await;
        let first = read_older().await.unwrap();
        assert!(is_reused(&first, &read_older().await.unwrap()));

        let binary = Binary {
            version: "1.0.0".to_owned(),
            digest: Digest::of(b"1.0.0"),
        };
        let staged = keyring.verify_release(&binary, None, Some(&newer), 0);
        staged.await.unwrap();
        assert_eq!(read_older().await.unwrap_err().code(), "metadata_older");
    }
}
