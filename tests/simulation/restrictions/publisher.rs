//! A release repository in memory. It skips the signatures, and leaves the choice of offers to the
//! product.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aegis_updates_host_release::testing::summarize;
use aegis_updates_host_release::{SignedRelease, VerifiedRepository};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::releases::manifest::Manifest;
use aegis_updates_model::releases::platform;
use aegis_updates_model::releases::repository::{Metadata, Repository};
use serde_json::json;

use super::history::{Release, Version};

const URL: &str = "https://a.example/releases";
const PRODUCT: &str = "aegis-server";
/// The midnight at which every history starts. It follows `START_WALL_MS`.
const START_MS: u64 = 1_795_046_400_000;
const HOUR_MS: u64 = 3_600_000;

pub struct Publisher {
    /// What a host would read from the repository.
    pub verified: VerifiedRepository,
}

impl Publisher {
    pub fn new() -> Self {
        let verified = VerifiedRepository {
            releases: Arc::default(),
            metadata: Metadata::default(),
            ignored: Vec::new(),
            expires_wall_ms: u64::MAX,
            newer_root: None,
            root: Digest::of(b"{}"),
            allows_unsigned: false,
        };
        Self { verified }
    }

    pub fn repository(&self) -> Repository {
        Repository {
            url: URL.to_owned(),
            product: PRODUCT.to_owned(),
            root: "{}".to_owned(),
            metadata: self.verified.metadata.clone(),
            window: None,
            cohorts: BTreeSet::new(),
        }
    }

    /// Adds a release, which must be the newest.
    pub fn add(&mut self, version: Version, release: &Release) {
        let start = |hour| jiff::Timestamp::from_millisecond(wall_ms(hour) as i64).unwrap();
        let manifest = json!({
            "product": PRODUCT,
            "version": to_semver(version),
            "platform": platform(),
            "hard_fork": release.hard_fork,
            "back_up_data": release.changes_format,
            "cohort": release.cohort,
            "not_before": release.not_before.map(|hour| start(hour).to_string()),
        });
        let signed = SignedRelease {
            manifest: Manifest::read(manifest).unwrap(),
            url: format!("{URL}/{version}"),
            sha256: digest(version),
            size: 1,
            builders: Ok(BTreeSet::new()),
        };
        Arc::make_mut(&mut self.verified.releases).insert(0, signed);
    }

    pub fn manifest(&mut self, version: Version) -> &mut Manifest {
        let mut releases = Arc::make_mut(&mut self.verified.releases).iter_mut();
        let release = releases.find(|it| it.sha256 == digest(version));
        &mut release.unwrap().manifest
    }

    /// Publishes the next version of the metadata.
    pub fn sign(&mut self, wall_ms: u64) {
        let releases = &self.verified.releases;
        let target = |it: &SignedRelease| (it.url.clone(), json!({ "custom": it.manifest }));
        let targets = BTreeMap::from_iter(releases.iter().map(target));
        let file = json!({ "signed": { "targets": targets } });
        let mut versions = self.verified.metadata.versions;
        versions.targets += 1;
        self.verified.metadata = Metadata {
            versions,
            files: [("targets.json".to_owned(), file.to_string())].into(),
            ..summarize(releases, wall_ms)
        };
    }
}

pub const fn wall_ms(hour: u64) -> u64 {
    START_MS + hour * HOUR_MS
}

pub fn digest(version: Version) -> Digest {
    Digest::of(&version.to_be_bytes())
}

pub const fn to_semver(version: Version) -> semver::Version {
    semver::Version::new(1, version, 0)
}

pub fn version_of(text: &str) -> Version {
    semver::Version::parse(text).unwrap().minor
}
