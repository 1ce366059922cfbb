//! The names of the safety checks that must pass before a node is disrupted, and `BlockedGate`,
//! which reports a failed one. `state_machine::gates` and `decision::gates` evaluate them.
//!
//! `PreviousWave` waits for the earlier zones. `Membership` waits for a Raft membership change to
//! end.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Gate {
    /// A quorum responded to the leader within the last second.
    Quorum,
    /// Enough voters are caught up, not counting this node or nodes that hold a slot.
    Members,
    /// Enough databases are healthy, not counting this node or nodes that hold a slot.
    Databases,
    /// No other node is unhealthy or in an unknown state.
    Outsiders,
    /// A slot is free. Slots are counted across the whole cluster.
    Slot,
    PreviousWave,
    Membership,
    /// The leader's node is updated last, after a leadership transfer.
    Handoff,
    /// No possible loss of quorum is being evaluated.
    QuorumLoss,
    /// The node's host is reachable and its database is safe to stop.
    SafeToStop,
    /// No hold is active.
    Hold,
    /// The update window is open, and the node's update can finish inside it.
    Window,
    /// The state snapshot that the plan requested is complete.
    Snapshot,
    /// The other members have applied all cache invalidations that precede the stop.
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

    /// Returns whether an operator may override this check. The others keep enough daemons and
    /// databases running, or allow only one change at a time.
    pub const fn can_be_overridden(self) -> bool {
        matches!(
            self,
            Self::Outsiders | Self::PreviousWave | Self::Window | Self::Snapshot
        )
    }

    /// Returns whether the check applies only because the plan's author requested it, so that
    /// waiting for it is expected.
    pub const fn is_opt_in(self) -> bool {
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

/// A check that blocks a plan, and the reason.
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
