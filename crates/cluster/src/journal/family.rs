//! The categories by which API clients filter journal facts.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::fact::Fact;

/// A category of journal records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum)]
#[value(rename_all = "verbatim")]
pub enum Family {
    /// State snapshots that were proposed or aborted, and database backups
    SnapshotProposed,
    /// Completed state snapshots and their comparison between members
    SnapshotCompleted,
    /// Cache invalidations
    CacheInvalidated,
    /// Releases that were published, uploaded, disputed or quarantined
    ReleaseDistribution,
    /// Changes to trust, update windows, settings, holds and scopes
    ReleasePolicy,
    /// Progress of plans and their nodes
    UpgradeExecution,
    /// Scheduled and completed administrator replacements
    AdminReplacement,
}

impl Family {
    /// Returns the category of `fact`. Facts about members, tokens or the journal itself have none.
    pub fn from_fact(fact: &Fact) -> Option<Self> {
        Some(match fact {
            Fact::SnapshotProposed { .. }
            | Fact::DatabaseBackedUp { .. }
            | Fact::SnapshotAborted { .. } => Self::SnapshotProposed,
            Fact::SnapshotCompleted { .. } | Fact::SnapshotCompared { .. } => {
                Self::SnapshotCompleted
            }
            Fact::CacheInvalidated { .. } => Self::CacheInvalidated,
            Fact::MetadataKept { .. }
            | Fact::ReleaseDeclared { .. }
            | Fact::ReleaseUploaded { .. }
            | Fact::BuildersDisagree { .. }
            | Fact::Quarantined { .. }
            | Fact::QuarantineLifted { .. } => Self::ReleaseDistribution,
            Fact::RepositoryTrusted { .. }
            | Fact::RollsScheduled { .. }
            | Fact::DiscoveryPolicyPublished { .. }
            | Fact::SharingPolicyPublished { .. }
            | Fact::SettingsChanged { .. }
            | Fact::RollsHeld { .. }
            | Fact::HoldReleased { .. }
            | Fact::RestrictionLifted { .. }
            | Fact::ScopeKept { .. }
            | Fact::ScopeDropped { .. } => Self::ReleasePolicy,
            Fact::AdminReplacementScheduled { .. } | Fact::AdminReplaced { .. } => {
                Self::AdminReplacement
            }
            Fact::Permitted { .. } | Fact::Reverted { .. } | Fact::SlotFreed { .. } => {
                Self::UpgradeExecution
            }
            // Any other fact has a category only if it concerns a plan.
            other => other.about().0.map(|_plan| Self::UpgradeExecution)?,
        })
    }
}
