//! What an operator asks for, and the binaries it is about.

use std::collections::BTreeSet;

use semver::Version;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::data_policy::DataPolicy;
use super::strategy::Strategy;
use crate::base::digest::Digest;
use crate::base::ids::NodeName;

/// What a plan does to its nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = PlanKind)]
pub enum Kind {
    Update,
    /// Restarts each node with its current binary and its latest settings.
    Restart,
    /// Takes nodes out of rotation for host maintenance.
    Drain,
    /// Rolls back a plan that has ended. Each node returns to the previous binary that is stored on
    /// its host.
    Rollback,
}

/// A database binary, identified by the version that it reports and its SHA-256 digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Binary {
    pub version: String,
    pub digest: Digest,
}

/// The release of an update: where every node gets it and what must arrive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub version: Version,
    pub url: String,
    pub sha256: Digest,
    /// The oldest version in whose place it can be put.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrades_from: Option<Version>,
    /// It changes the form of the database's data: each node's are copied before, and go back with the program.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_up_data: bool,
    /// It must never run beside what it replaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hard_fork: bool,
    /// It changes the data for good: without a copy of them, nothing goes back once a node has started it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub irreversible: bool,
}

/// A release that somebody sent to a member before any plan brought it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uploaded {
    /// Grows with each upload.
    pub number: u64,
    /// So many plans had been made by then.
    pub plans_before: u64,
    pub release: Release,
}

impl Release {
    /// Of which nothing more is said.
    pub const fn plain(version: Version, url: String, sha256: Digest) -> Self {
        Self {
            version,
            url,
            sha256,
            upgrades_from: None,
            back_up_data: false,
            hard_fork: false,
            irreversible: false,
        }
    }

    /// Build metadata do not count.
    pub fn is(&self, version: &Version) -> bool {
        self.version.cmp_precedence(version).is_eq()
    }

    pub const fn has_no_way_back(&self) -> bool {
        self.irreversible && !self.back_up_data
    }

    pub fn binary(&self) -> Binary {
        Binary {
            version: self.version.to_string(),
            digest: self.sha256,
        }
    }
}

/// When a drained node returns by itself: by the cluster's `run` time, or by its own host's clock where it hears nobody.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Until {
    pub run_ms: u64,
    pub wall_ms: u64,
}

/// A checked request for a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    pub release: Option<Release>,
    /// Without a release: for how long the nodes are drained. Absent as well: they restart with what they run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_ms: Option<u64>,
    /// `None`: every node registered when the plan is executed.
    pub nodes: Option<BTreeSet<NodeName>>,
    pub strategy: Strategy,
    #[serde(default, skip_serializing_if = "DataPolicy::is_default")]
    pub data: DataPolicy,
}

impl Spec {
    pub const fn kind(&self) -> Kind {
        match (&self.release, self.drain_ms) {
            (Some(_), _) => Kind::Update,
            (None, Some(_)) => Kind::Drain,
            (None, None) => Kind::Restart,
        }
    }
}
