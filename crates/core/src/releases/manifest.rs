//! What whoever signs a release says of its file. It stands beside the file's digest in the signed targets of the
//! repository, as the target's `custom` object (TUF 1.0, section 4.5), so nobody can pair it with another file.

use semver::Version;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::certificate::Certificate;
use super::provenance::Provenance;
use crate::base::digest::Digest;

/// The fields that this program understands.
const KNOWN: [&str; 16] = [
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
    /// Machine and system, as in `x86_64-linux`.
    pub platform: String,
    /// The SHA-256 of the program, where the file is an archive in which it lies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub program: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provenance: Option<Provenance>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// The oldest version in whose place it can be put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrades_from: Option<Version>,
    /// It changes the form of the database's data, so that no older version can read them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_up_data: bool,
    /// It must never run beside an older version.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hard_fork: bool,
    /// It changes the data for good: without a copy of them, nothing goes back once a node has started it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub irreversible: bool,
    /// Why it must not be rolled any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoked: Option<String>,
    /// The release that is rolled in its place. Where it runs it may stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<Version>,
    /// Only clusters of this cohort roll it by themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cohort: Option<String>,
    /// Advice: no cluster rolls it by itself before this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before: Option<String>,
    /// Of those who built the same file from its source, and of those who verified where.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<Certificate>,
    /// Fields without which nobody may judge the release: who does not know one leaves it alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub critical: Vec<String>,
}

impl Manifest {
    /// Signed anew: what makes a release dangerous was said once, and stays.
    pub fn beside(self, before: &Self) -> Self {
        let mut critical = self.critical;
        let known = before.critical.iter().filter(|name| *name != "program");
        critical.extend(known.cloned());
        critical.sort();
        critical.dedup();
        let certificates = match self.certificates.is_empty() {
            true => before.certificates.clone(),
            false => self.certificates,
        };
        Self {
            provenance: self.provenance.or_else(|| before.provenance.clone()),
            notes: self.notes.or_else(|| before.notes.clone()),
            upgrades_from: self.upgrades_from.or_else(|| before.upgrades_from.clone()),
            back_up_data: self.back_up_data || before.back_up_data,
            hard_fork: self.hard_fork || before.hard_fork,
            irreversible: self.irreversible || before.irreversible,
            revoked: self.revoked.or_else(|| before.revoked.clone()),
            superseded_by: self.superseded_by.or_else(|| before.superseded_by.clone()),
            certificates,
            critical,
            ..self
        }
    }

    pub fn read(custom: Value) -> Result<Self, String> {
        let manifest: Self = serde_json::from_value(custom).map_err(|error| error.to_string())?;
        let unknown = |name: &&String| !KNOWN.contains(&name.as_str());
        match manifest.critical.iter().find(unknown) {
            Some(name) => Err(format!(
                "the manifest has a critical field `{name}` that this version of aegis-updates does not support; upgrade aegis-updates first"
            )),
            None => Ok(manifest),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_not_known_is_passed_over_unless_it_is_critical() {
        let custom = |critical: Value| {
            json!({
                "product": "aegis-server", "version": "0.3.0", "platform": "x86_64-linux",
                "needs": "two keys", "critical": critical,
            })
        };
        let manifest = Manifest::read(custom(json!(["version"]))).unwrap();
        assert_eq!(manifest.version, Version::new(0, 3, 0));
        let refused = Manifest::read(custom(json!(["needs"]))).unwrap_err();
        assert!(refused.contains("`needs`"), "{refused}");
        for bad in [
            json!(null),
            json!({}),
            json!({ "product": "a", "version": "latest", "platform": "b" }),
        ] {
            assert!(Manifest::read(bad.clone()).is_err(), "{bad}");
        }
    }
}
