//! The replicated record of the cluster's release repository, which uses The Update Framework
//! (TUF).
//!
//! It holds the root that an administrator pinned and the newest metadata, byte for byte. The state
//! machine only compares metadata versions. Each host verifies the signatures itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::breaking_changes::BreakingChange;
use super::quarantine::Revocation;
use crate::base::base64::Base64;
use crate::base::digest::Digest;
use crate::plans::spec::Release;
use crate::plans::window::Window;

/// A trusted repository, with `metadata/` and `targets/` below `url`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub url: String,
    /// The product that this cluster runs. Other products in the repository are ignored.
    pub product: String,
    /// The pinned root metadata, exactly as it was submitted.
    pub root: String,
    pub metadata: Metadata,
    /// The window in which the newest release is rolled automatically. `None` disables automatic
    /// rolls.
    pub window: Option<Window>,
    /// The cohorts whose releases this cluster also rolls automatically.
    #[serde(default)]
    pub cohorts: BTreeSet<String>,
}

/// The signed metadata that links the root to the releases, and a summary of its contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// The metadata files by name, exactly as they were received, except the one in `packed_targets`.
    pub files: BTreeMap<String, String>,
    /// `None` if the targets file is in `files`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packed_targets: Option<Arc<PackedTargets>>,
    /// Whether an administrator supplied the files, because the cluster cannot download them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_imported: bool,
    pub versions: Versions,
    /// The revoked releases, by digest.
    pub revoked: BTreeMap<Digest, Revocation>,
    /// The releases for which a builder produced a different binary, according to the builder keys
    /// of the host that read the metadata.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disputed: BTreeMap<Digest, Dispute>,
    /// The generally available releases for the hosts' platform: the newest first, then the
    /// intermediate ones that older clusters need.
    #[serde(default)]
    pub offers: Vec<Release>,
    /// The signer's restrictions on automatic rolls, keyed by the digest of an offered release.
    #[serde(default)]
    pub advice: BTreeMap<Digest, Advice>,
}

/// The targets file, which grows with every release. It is compressed to keep the log entry small, and
/// summarized so that the state machine never parses it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackedTargets {
    pub name: String,
    /// The file, compressed with DEFLATE.
    pub deflated: Base64,
    pub expires_wall_ms: Option<u64>,
    /// The breaking changes that the file declares for the repository's product.
    pub breaking_changes: BTreeSet<BreakingChange>,
}

/// A release for which `builder` produced a different binary from the same source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dispute {
    pub version: String,
    pub builder: String,
}

/// A signer's restrictions on automatic rolls of a release. They do not bind an operator who
/// requests the version explicitly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// Limits the release to clusters in this cohort.
    pub cohort: Option<String>,
    /// The earliest time for an automatic roll, in Unix milliseconds.
    pub not_before_wall_ms: Option<u64>,
}

/// The metadata version of each TUF role. They increase independently.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub root: u64,
    pub timestamp: u64,
    pub snapshot: u64,
    pub targets: u64,
}

impl Repository {
    /// Returns the releases that this cluster may roll automatically, newest first.
    pub fn offers(&self) -> impl Iterator<Item = &Release> {
        self.metadata.offers.iter().filter(|release| {
            let cohort = self.advice(release).and_then(|entry| entry.cohort.as_ref());
            cohort.is_none_or(|cohort| self.cohorts.contains(cohort))
        })
    }

    pub fn advice(&self, release: &Release) -> Option<&Advice> {
        self.metadata.advice.get(&release.sha256)
    }
}

impl Versions {
    /// Returns whether these versions may replace `known`, which requires that none is older.
    ///
    /// A newer root resets the other versions, because an attacker with the replaced keys may have
    /// raised them to the maximum (TUF 1.0, section 5.3.11). Each host still compares the versions
    /// of roles whose keys are unchanged.
    pub const fn may_replace(&self, known: &Self) -> bool {
        let is_same_root_and_not_older = self.root == known.root
            && self.timestamp >= known.timestamp
            && self.snapshot >= known.snapshot
            && self.targets >= known.targets;
        is_same_root_and_not_older || self.root > known.root
    }
}

impl Metadata {
    /// Returns the approximate size in bytes, without `packed_targets`.
    pub fn size(&self) -> usize {
        let files = self.files.iter();
        let files: usize = files.map(|(name, text)| name.len() + text.len()).sum();
        let revoked = self.revoked.values();
        // Each revocation is keyed by a 32-byte digest.
        let revoked = revoked.map(|entry| 32 + entry.version.len() + entry.reason.len());
        files + revoked.sum::<usize>()
    }
}
