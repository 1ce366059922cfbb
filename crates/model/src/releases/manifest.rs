//! The manifest, in which a publisher describes a database release.
//!
//! Releases are published with The Update Framework (TUF). The manifest is the `custom` object of
//! the release's TUF target (TUF 1.0, section 4.5). One signature therefore covers both the
//! manifest and the file's digest, and the manifest cannot be paired with another file.

use semver::Version;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::certificate::Certificate;
use super::provenance::Provenance;
use crate::base::digest::Digest;

/// The fields that this build understands.
const KNOWN_FIELDS: [&str; 16] = [
    "product",
    "version",
    "platform",
    "program",
    "provenance",
    "notes",
    "upgrades_from",
    "back_up_data",
    "hard_fork",
    "irreversible",
    "revoked",
    "superseded_by",
    "cohort",
    "not_before",
    "certificates",
    "critical",
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub product: String,
    pub version: Version,
    /// The architecture and operating system, such as `x86_64-linux`.
    pub platform: String,
    /// The SHA-256 of the binary, if the target file is an archive that contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Digest>,
    /// The source from which the publisher built the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provenance: Option<Provenance>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// The oldest version that can be upgraded directly to this release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrades_from: Option<Version>,
    /// The release changes the data format, so that older versions cannot read the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_up_data: bool,
    /// The release must never run at the same time as an older version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hard_fork: bool,
    /// The release changes the data permanently. Without a data-directory copy, no rollback is
    /// possible once a node has started it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub irreversible: bool,
    /// If set, the release is revoked for this reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<String>,
    /// The release to roll instead of this one. Nodes that already run this one may keep it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<Version>,
    /// Only clusters in this cohort roll the release automatically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cohort: Option<String>,
    /// Clusters do not roll the release automatically before this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<String>,
    /// Certificates from builders that reproduced the file, and from verifiers of the build
    /// environment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<Certificate>,
    /// The fields that a reader must understand. A reader that does not know one of them rejects
    /// the release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub critical: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidManifest {
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error(
        "the manifest has a critical field `{0}` that this version of aegis-updates does not support; upgrade aegis-updates first"
    )]
    UnknownCriticalField(String),
}

impl Manifest {
    /// Merges in the previous manifest when a release is signed again, so that restrictions such as
    /// `irreversible` or `cohort` are not lost by omission.
    pub fn merge_previous(self, previous: &Self) -> Self {
        let mut critical = self.critical;
        // `program` is not inherited, so its critical marker is not either.
        let inherited = previous.critical.iter().filter(|name| *name != "program");
        critical.extend(inherited.cloned());
        critical.sort();
        critical.dedup();
        // Builders finish at different times, so their certificates arrive one by one.
        let mut certificates = previous.certificates.clone();
        certificates.retain(|certificate| !self.certificates.contains(certificate));
        certificates.extend(self.certificates);
        Self {
            provenance: self.provenance.or_else(|| previous.provenance.clone()),
            notes: self.notes.or_else(|| previous.notes.clone()),
            upgrades_from: self
                .upgrades_from
                .or_else(|| previous.upgrades_from.clone()),
            back_up_data: self.back_up_data || previous.back_up_data,
            hard_fork: self.hard_fork || previous.hard_fork,
            irreversible: self.irreversible || previous.irreversible,
            revoked: self.revoked.or_else(|| previous.revoked.clone()),
            superseded_by: self
                .superseded_by
                .or_else(|| previous.superseded_by.clone()),
            cohort: self.cohort.or_else(|| previous.cohort.clone()),
            not_before: self.not_before.or_else(|| previous.not_before.clone()),
            certificates,
            critical,
            ..self
        }
    }

    /// Parses a target's `custom` object. Unknown fields are ignored unless they are listed as
    /// critical.
    pub fn read(custom: Value) -> Result<Self, InvalidManifest> {
        let manifest: Self = serde_json::from_value(custom)?;
        let is_unknown = |name: &&String| !KNOWN_FIELDS.contains(&name.as_str());
        match manifest.critical.iter().find(is_unknown) {
            Some(name) => Err(InvalidManifest::UnknownCriticalField(name.clone())),
            None => Ok(manifest),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_are_ignored_unless_critical() {
        // `needs` stands for a field from a future version.
        let custom = |critical: Value| {
            json!({
                "product": "aegis-server", "version": "0.3.0", "platform": "x86_64-linux",
                "needs": "two keys", "critical": critical,
            })
        };
        let manifest = Manifest::read(custom(json!(["version"]))).unwrap();
        assert_eq!(manifest.version, Version::new(0, 3, 0));
        let error = Manifest::read(custom(json!(["needs"]))).unwrap_err();
        assert!(error.to_string().contains("`needs`"), "{error}");
        for bad in [
            json!(null),
            json!({}),
            json!({ "product": "a", "version": "latest", "platform": "b" }),
        ] {
            assert!(Manifest::read(bad.clone()).is_err(), "{bad}");
        }
    }
}
