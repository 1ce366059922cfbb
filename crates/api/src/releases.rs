//! Request and response types for signed, uploaded and quarantined releases, and for trusting a
//! release repository.
//!
//! To roll a release is to install it with a rolling update. Activation is the cluster's decision
//! whether to do so automatically. A cohort is a named group of clusters to which a publisher can
//! limit automatic rolls.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::policy::Decision;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::version;
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::releases::provenance::Provenance;
use aegis_updates_model::releases::{platform, quarantine};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::schema::Url;
use crate::timestamp::rfc3339;

/// A binary that was uploaded to a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Artifact {
    /// The URL to use in a plan. It identifies the member from which the nodes fetch the binary.
    #[schema(value_type = Url)]
    pub binary_url: String,
    /// The digest of the binary itself, even if it was uploaded in an archive.
    pub sha256: Digest,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Releases {
    /// The URL of the trusted release repository. Null if no repository is trusted.
    pub url: Option<String>,
    pub product: Option<String>,
    /// The update window in which the newest release is rolled automatically. Null if automatic
    /// rolls are disabled.
    pub window: Option<Window>,
    /// The cohorts whose releases are also rolled automatically.
    pub cohorts: BTreeSet<String>,
    /// The signed releases, newest first.
    pub releases: Vec<Release>,
    /// When the repository's metadata expires. The publisher must renew it before then.
    pub expires_at: Option<String>,
    /// Why the repository was unreachable. Null if this response reflects its current contents.
    pub unreachable: Option<String>,
    /// Why entries of the repository do not count as releases.
    pub ignored: Vec<String>,
    /// The releases uploaded to a member for a later roll, newest first.
    pub uploads: Vec<Upload>,
}

impl Releases {
    /// Finds the signed release with this version. If there are builds for several platforms,
    /// prefers the one for this machine.
    pub fn find(self, requested: &str) -> Option<Release> {
        let has_version = |release: &Release| version::is_same(&release.version, requested);
        let mut builds: Vec<Release> = self.releases.into_iter().filter(has_version).collect();
        if requested.contains('+') {
            builds.retain(|release| requested.ends_with(&release.version));
        }
        let builds = builds.into_iter();
        // `true` sorts after `false`, so the build for this platform wins.
        builds.max_by_key(|release| release.platform == platform())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Upload {
    pub version: String,
    pub sha256: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Release {
    pub version: String,
    pub platform: String,
    pub sha256: Digest,
    /// The digest of the file in the repository, which is the binary or an archive that contains
    /// it.
    pub file_sha256: Digest,
    pub size_bytes: u64,
    pub notes: Option<String>,
    /// If set, only clusters in this cohort roll the release automatically.
    pub cohort: Option<String>,
    /// The earliest time at which a cluster rolls the release automatically.
    pub not_before: Option<String>,
    /// Why this cluster cannot roll the release, for example because it was revoked or is for
    /// another platform.
    pub not_for_us: Option<String>,
    // The nodes that run this release now.
    pub runs_on: Vec<NodeName>,
    pub provenance: Option<Provenance>,
    /// The builders whose certificates are accepted by the host that served the request.
    pub builders: BTreeSet<String>,
    /// The oldest version that can be updated directly to this release.
    pub upgrades_from: Option<String>,
    /// Whether the release changes the data format, so that each data directory is copied first.
    pub back_up_data: bool,
    /// Whether the release must never run alongside an older version.
    pub hard_fork: bool,
    /// Whether the release changes the data irreversibly. Without a data-directory copy, it cannot
    /// be rolled back once a node has started it.
    pub irreversible: bool,
    // Inlined, because the schema `Activation` is a whole response, and so requires `success`.
    #[schema(inline)]
    pub activation: Activation,
}

/// Whether the cluster would roll a release automatically now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Activation {
    pub decision: ActivationDecision,
    /// Every reason for the decision. Empty if the roll is allowed.
    pub reasons: Vec<ActivationReason>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActivationDecision {
    Allow,
    /// The roll is blocked only by conditions that can clear without an operator.
    Defer,
    Deny,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActivationReason {
    /// A stable reason code in snake_case.
    pub code: String,
    pub detail: String,
}

impl From<Decision> for Activation {
    fn from(decision: Decision) -> Self {
        let (decision, reasons) = match decision {
            Decision::Allow => (ActivationDecision::Allow, Vec::new()),
            Decision::Defer(reasons) => (ActivationDecision::Defer, reasons),
            Decision::Deny(reasons) => (ActivationDecision::Deny, reasons),
        };
        let reasons = reasons.iter().map(|reason| ActivationReason {
            code: reason.code().to_owned(),
            detail: reason.to_string(),
        });
        Self {
            decision,
            reasons: reasons.collect(),
        }
    }
}

/// The quarantined releases, which cannot be rolled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quarantine {
    pub releases: Vec<Quarantined>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quarantined {
    pub version: String,
    pub sha256: Digest,
    pub since: Option<String>,
    /// Why the release is quarantined: it failed, it was revoked, or an operator quarantined it.
    pub why: String,
}

impl Quarantined {
    pub fn from_row(row: &quarantine::Quarantine) -> Self {
        Self {
            version: row.version.clone(),
            sha256: row.sha256,
            since: rfc3339(row.since_wall_ms),
            why: row.to_string(),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrustRepository {
    /// The repository's base URL, which contains `metadata/` and `targets/`.
    #[schema(value_type = Url)]
    pub url: String,
    /// The product to take from the repository. Defaults to `aegis-server`.
    pub product: Option<String>,
    /// The contents of the repository's `root.json`, obtained through a trusted channel.
    pub root: String,
    /// The repository's latest metadata files by name. Use this if no member can reach `url`.
    #[serde(default)]
    pub files: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportMetadata {
    /// The contents of the files in the repository's `metadata/` directory, by file name.
    pub files: BTreeMap<String, String>,
}

/// The trusted release repository. Its fields are null if no repository is trusted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Roots {
    pub url: Option<String>,
    pub product: Option<String>,
    /// The contents of the pinned `root.json`.
    pub pinned: Option<String>,
    /// The version of the newest root that chains from the pinned one.
    pub version: Option<u64>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReleaseResponse {
    pub release: Release,
}
