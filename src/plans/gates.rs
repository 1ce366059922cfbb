//! The conditions for taking a node, by name. Judging them takes state and view: `machine` and `decision` do.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Gate {
    /// The leader's quorum answered within the last second.
    Quorum,
    /// Enough caught-up voters without the candidate's and every slot holder's.
    Members,
    /// Enough healthy databases without the candidate and every slot holder.
    Databases,
    /// A node outside the plan that is unhealthy or unknown blocks.
    Outsiders,
    /// A slot is free, counted over the whole cluster.
    Slot,
    PreviousWave,
    Membership,
    /// The leader's node is taken last, after a handoff.
    Handoff,
    /// Nothing is taken while quorum loss is being judged.
    QuorumLoss,
    /// The candidate's own host was heard and its database may be stopped.
    SafeToStop,
    /// Nobody has said that nothing is to be rolled now.
    Hold,
    /// It is one of the hours at which the plan takes nodes, and the node would be back when they end.
    Window,
    /// The snapshot that the plan asks for is taken.
    Snapshot,
    /// The other members have applied the cache invalidations from before the stop.
    Cache,
}

impl Gate {
    pub const ALL: [Self; 14] = [
        Self::Quorum,
        Self::Members,
        Self::Databases,
        Self::Outsiders,
        Self::Slot,
        Self::PreviousWave,
        Self::Membership,
        Self::Handoff,
        Self::QuorumLoss,
        Self::SafeToStop,
        Self::Hold,
        Self::Window,
        Self::Snapshot,
        Self::Cache,
    ];

    /// By a person who knows better. Each of the others keeps enough daemons and databases, or one change at a time.
    pub const fn can_be_overridden(self) -> bool {
        matches!(
            self,
            Self::Outsiders | Self::PreviousWave | Self::Window | Self::Snapshot
        )
    }

    /// Whoever made the plan wanted it to wait here.
    pub const fn is_asked_for(self) -> bool {
        matches!(self, Self::Window | Self::Snapshot)
    }

    pub const fn code(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Members => "members",
            Self::Databases => "databases",
            Self::Outsiders => "outsiders",
            Self::Slot => "slot",
            Self::PreviousWave => "previous_wave",
            Self::Membership => "membership",
            Self::Handoff => "handoff",
            Self::QuorumLoss => "quorum_loss",
            Self::SafeToStop => "safe_to_stop",
            Self::Hold => "hold",
            Self::Window => "window",
            Self::Snapshot => "snapshot",
            Self::Cache => "cache",
        }
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

/// A gate that is shut, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockedGate {
    pub gate: Gate,
    pub detail: String,
}

impl BlockedGate {
    pub fn new(gate: Gate, detail: impl Into<String>) -> Self {
        Self {
            gate,
            detail: detail.into(),
        }
    }
}

impl fmt::Display for BlockedGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.gate, self.detail)
    }
}
