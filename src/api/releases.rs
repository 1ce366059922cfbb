//! Signed releases, and the repository from which they come.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::texts::Url;
use super::when::rfc3339;
use crate::agent::trust::read::platform;
use crate::base::digest::Digest;
use crate::base::ids::NodeName;
use crate::plans::version;
use crate::plans::window::Window;
use crate::policy::Decision;
use crate::releases::provenance::Provenance;
use crate::releases::quarantine;

/// A program that a member took.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Artifact {
    /// For plans: the member from which every node takes it.
    #[schema(value_type = Url)]
    pub binary_url: String,
    /// Of the program, also where it was sent in an archive.
    pub sha256: Digest,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Releases {
    /// Of the trusted release repository; null where there is none.
    pub url: Option<String>,
    pub product: Option<String>,
    /// In which the newest release is rolled by itself; null: never.
    pub window: Option<Window>,
    /// Releases for these are rolled by themselves, too.
    pub cohorts: BTreeSet<String>,
    /// The newest first.
    pub releases: Vec<Release>,
    /// Whoever publishes renews the metadata before.
    pub expires_at: Option<String>,
    /// Why the repository was not reached; null where this is what it says now.
    pub unreachable: Option<String>,
    /// Sent to a member to be rolled later, the newest first.
    #[serde(default)]
    pub uploads: Vec<Upload>,
}

impl Releases {
    /// For this machine's platform, where there are several.
    pub fn find(self, asked: &str) -> Option<Release> {
        let is_it = |release: &Release| version::same(&release.version, asked);
        let same = self.releases.into_iter().filter(is_it);
        same.max_by_key(|release| release.platform == platform())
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
    /// Of the file in the repository: the program, or an archive in which it lies.
    pub file_sha256: Digest,
    pub size_bytes: u64,
    pub notes: Option<String>,
    /// Only clusters of this cohort roll it by themselves.
    pub cohort: Option<String>,
    /// No cluster rolls it by itself before.
    pub not_before: Option<String>,
    /// Why it is not rolled: revoked, or for other hosts.
    pub not_for_us: Option<String>,
    pub runs_on: Vec<NodeName>,
    pub provenance: Option<Provenance>,
    /// Whose certificates count for the host that answers.
    pub builders: BTreeSet<String>,
    /// The oldest version in whose place it can be put.
    pub upgrades_from: Option<String>,
    /// It changes the form of the data, which are copied before.
    pub back_up_data: bool,
    /// It must never run beside an older version.
    pub hard_fork: bool,
    /// It changes the data for good: without a copy of them, nothing goes back once a node has started it.
    pub irreversible: bool,
    pub activation: Activation,
}

/// Whether the cluster would roll a release by itself now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Activation {
    pub decision: ActivationDecision,
    /// All of them; none where it is allowed.
    pub reasons: Vec<ActivationReason>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ActivationDecision {
    Allow,
    /// Every reason may pass by itself.
    Defer,
    Deny,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActivationReason {
    /// Stable, snake_case.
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

/// Releases that no plan brings to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quarantine {
    pub releases: Vec<Quarantined>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quarantined {
    pub version: String,
    pub sha256: Digest,
    pub since: Option<String>,
    /// It failed, was revoked, or somebody put it here.
    pub why: String,
}

impl Quarantined {
    pub fn of(row: &quarantine::Quarantine) -> Self {
        Self {
            version: row.version.clone(),
            sha256: row.sha256,
            since: rfc3339(row.since_wall_ms),
            why: row.to_string(),
        }
    }
}
