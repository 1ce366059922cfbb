//! The categories of failure in a node's update. Every failed step is reported with one.
//!
//! The steps are staging (fetch and verify the binary), drain, flush, apply (replace the binary),
//! restart, the health check, and rejoining the database's peers.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The category of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = FailureClass)]
pub enum Class {
    VersionMismatch,
    StagingFailed,
    DrainFailed,
    FlushFailed,
    ApplyFailed,
    /// The new binary could not be started, or the `after_start` hook failed.
    LauncherActivationFailed,
    /// The database did not become or stay healthy on the new binary.
    HealthGateFailed,
    RejoinFailed,
    Unreachable,
    /// A hard fork needs every node to stop serving, but one node is unreachable.
    PartitionRequired,
    ReleaseRevoked,
    ManualRollbackRequested,
    QuorumLost,
    DiskFull,
}

impl Class {
    /// Whether a node can fail this way before its database is restarted.
    pub const fn may_precede_restart(self) -> bool {
        matches!(
            self,
            Self::StagingFailed
                | Self::DrainFailed
                | Self::FlushFailed
                | Self::ApplyFailed
                | Self::DiskFull
        )
    }

    pub const ALL: [Self; 14] = [
        Self::VersionMismatch,
        Self::StagingFailed,
        Self::DrainFailed,
        Self::FlushFailed,
        Self::ApplyFailed,
        Self::LauncherActivationFailed,
        Self::HealthGateFailed,
        Self::RejoinFailed,
        Self::Unreachable,
        Self::PartitionRequired,
        Self::ReleaseRevoked,
        Self::ManualRollbackRequested,
        Self::QuorumLost,
        Self::DiskFull,
    ];

    /// Returns the stable identifier, which matches the serialized form.
    pub const fn code(self) -> &'static str {
        match self {
            Self::VersionMismatch => "version_mismatch",
            Self::StagingFailed => "staging_failed",
            Self::DrainFailed => "drain_failed",
            Self::FlushFailed => "flush_failed",
            Self::ApplyFailed => "apply_failed",
            Self::LauncherActivationFailed => "launcher_activation_failed",
            Self::HealthGateFailed => "health_gate_failed",
            Self::RejoinFailed => "rejoin_failed",
            Self::Unreachable => "unreachable",
            Self::PartitionRequired => "partition_required",
            Self::ReleaseRevoked => "release_revoked",
            Self::ManualRollbackRequested => "manual_rollback_requested",
            Self::QuorumLost => "quorum_lost",
            Self::DiskFull => "disk_full",
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}
