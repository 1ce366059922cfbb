//! `Spec`, an operator's request for a plan, and the types that identify releases and binaries.

use std::collections::BTreeSet;

use semver::Version;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::balancer_waits::BalancerWait;
use super::data_policy::{DataPolicy, REPLICATED_WRITES};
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
    /// Drains nodes for host maintenance.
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

/// The release that an update installs: where nodes fetch it and which digest it must have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Release {
    pub version: Version,
    pub url: String,
    pub sha256: Digest,
    /// The oldest version that can be upgraded directly to this release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrades_from: Option<Version>,
    /// The release changes the data format. Each node's data directory is copied first, and a
    /// rollback restores the copy along with the binary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_up_data: bool,
    /// The release must never run at the same time as the version that it replaces.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hard_fork: bool,
    /// The release changes the data permanently. Without a data-directory copy, no rollback is
    /// possible once a node has started it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub irreversible: bool,
}

/// A release that an operator uploaded to a daemon before creating a plan for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadedRelease {
    /// A sequence number that increases with each upload.
    pub number: u64,
    /// The number of plans that had been created at the time of the upload.
    pub plans_before: u64,
    pub release: Release,
}

impl Release {
    /// Creates a release with no upgrade constraints or flags.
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

    /// Returns whether the release has this version, ignoring build metadata.
    pub fn has_version(&self, version: &Version) -> bool {
        self.version.cmp_precedence(version).is_eq()
    }

    /// Returns whether the release is irreversible and has no data-directory copy to roll back to.
    pub const fn prevents_rollback(&self) -> bool {
        self.irreversible && !self.back_up_data
    }

    pub fn binary(&self) -> Binary {
        Binary {
            version: self.version.to_string(),
            digest: self.sha256,
        }
    }
}

/// When a drained node automatically returns to rotation. `run_ms` is on the replicated run clock,
/// which nearly stops without a quorum. An isolated host compares `wall_ms` with its own clock
/// instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainExpiry {
    pub run_ms: u64,
    pub wall_ms: u64,
}

/// A validated request to create a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    pub release: Option<Release>,
    /// For a plan without a release, how long to drain the nodes. If this is also `None`, the nodes
    /// restart with their current binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_ms: Option<u64>,
    /// The nodes to include. `None` means every node that is registered when the plan is executed.
    pub nodes: Option<BTreeSet<NodeName>>,
    pub strategy: Strategy,
    /// The data checks to run and the losses to accept.
    #[serde(default, skip_serializing_if = "DataPolicy::is_default")]
    pub data: DataPolicy,
    /// The waits that the operator set to their default value. No host skips them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_waits: BTreeSet<BalancerWait>,
}

/// Why a plan cannot restore a data-directory copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRestore {
    #[error("only a restart can restore a copy")]
    NotARestart,
    #[error("a copy belongs to one node, so select exactly one with `--nodes` (`nodes`)")]
    NotOneNode,
    #[error("name the models to restore from the copy with `--accept-loss` (`accept_loss`)")]
    NoModel,
}

impl Spec {
    /// Checks that a plan that restores a copy restarts exactly one node, and names a model.
    pub fn check_restore(&self) -> Result<(), InvalidRestore> {
        if self.data.restore_copy.is_none() {
            Ok(())
        } else if self.kind() != Kind::Restart || self.data.rehearse_only {
            Err(InvalidRestore::NotARestart)
        } else if self.nodes.as_ref().is_none_or(|nodes| nodes.len() != 1) {
            Err(InvalidRestore::NotOneNode)
        } else if self.data.archive().is_some() {
            // All of an archive is restored, and an empty node has no loss to accept.
            Ok(())
        } else if self
            .data
            .accept_loss
            .iter()
            .all(|it| it == REPLICATED_WRITES)
        {
            Err(InvalidRestore::NoModel)
        } else {
            Ok(())
        }
    }

    pub const fn kind(&self) -> Kind {
        match (&self.release, self.drain_ms) {
            (Some(_), _) => Kind::Update,
            (None, Some(_)) => Kind::Drain,
            (None, None) => Kind::Restart,
        }
    }
}
