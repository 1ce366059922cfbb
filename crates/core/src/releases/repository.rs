//! The release repository that the cluster takes its releases from: the root that an administrator pinned, and the
//! newest metadata as it was sent. Every host checks all of it for itself; here only versions are compared.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::quarantine::Revocation;
use crate::base::digest::Digest;
use crate::plans::spec::Release;
use crate::plans::window::Window;

/// Whose `metadata/` and `targets/` lie below `url`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub url: String,
    /// Its other products are not for this cluster.
    pub product: String,
    /// The root that was pinned, as it was given.
    pub root: String,
    pub metadata: Metadata,
    /// Within it the newest release is rolled by itself; `None`: only when somebody types it.
    pub window: Option<Window>,
    /// This cluster rolls releases of these by itself, too.
    #[serde(default)]
    pub cohorts: BTreeSet<String>,
}

/// All that leads from a root to the releases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// As they were sent, by name.
    pub files: BTreeMap<String, String>,
    pub versions: Versions,
    /// The releases that it revokes, by their digest.
    pub revoked: BTreeMap<Digest, Revocation>,
    /// Those of which a builder got another file, by the keys of the host that read it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disputed: BTreeMap<Digest, Dispute>,
    /// What is meant for everybody, for the hosts' platform: the newest, and after it what older clusters need before.
    #[serde(default)]
    pub offers: Vec<Release>,
    /// What is advised for some of these, where they are rolled by themselves.
    #[serde(default)]
    pub advice: BTreeMap<Digest, Advice>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dispute {
    pub version: String,
    pub builder: String,
}

/// Of whoever signed a release. Who types its version need not follow it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// It is for clusters of this cohort.
    pub cohort: Option<String>,
    pub not_before_wall_ms: Option<u64>,
}

/// Each role counts its own up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub root: u64,
    pub timestamp: u64,
    pub snapshot: u64,
    pub targets: u64,
}

impl Repository {
    /// What this cluster rolls by itself, the newest first.
    pub fn offers(&self) -> impl Iterator<Item = &Release> {
        self.metadata.offers.iter().filter(|release| {
            let cohort = self.advice(release).and_then(|of_it| of_it.cohort.as_ref());
            cohort.is_none_or(|cohort| self.cohorts.contains(cohort))
        })
    }

    pub fn advice(&self, release: &Release) -> Option<&Advice> {
        self.metadata.advice.get(&release.sha256)
    }
}

impl Versions {
    /// None of them is older. With a newer root the others begin anew: whoever stole the keys that it replaces may have
    /// counted up as far as the numbers go (TUF 1.0, section 5.3.11). Each host still compares where the keys are the same.
    pub const fn follows(&self, known: &Self) -> bool {
        let same_root = self.root == known.root
            && self.timestamp >= known.timestamp
            && self.snapshot >= known.snapshot
            && self.targets >= known.targets;
        same_root || self.root > known.root
    }
}

impl Metadata {
    pub fn size(&self) -> usize {
        let files = self.files.iter();
        let files: usize = files.map(|(name, text)| name.len() + text.len()).sum();
        let revoked = self.revoked.values();
        let revoked = revoked.map(|of_it| 32 + of_it.version.len() + of_it.reason.len());
        files + revoked.sum::<usize>()
    }
}
