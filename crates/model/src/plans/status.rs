//! The status of a plan as a whole. The transitions are in `plans::plan`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Whether a plan is moving toward its target or rolling back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Direction {
    Forward,
    Back,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Pending,
    InProgress,
    /// `direction` is the one in which the plan was moving. `quorum_lost` is set if quorum was lost
    /// before or during the pause.
    Paused {
        #[serde(rename = "of")]
        direction: Direction,
        quorum_lost: bool,
    },
    RollingBack,
    Completed,
    Failed,
    RolledBack,
    Cancelled,
}

impl Status {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::InProgress => "InProgress",
            Self::Paused { .. } => "Paused",
            Self::RollingBack => "RollingBack",
            Self::Completed => "Completed",
            Self::Failed => "Failed",
            Self::RolledBack => "RolledBack",
            Self::Cancelled => "Cancelled",
        }
    }

    /// Returns whether the plan has started and has not ended.
    pub const fn is_active(&self) -> bool {
        matches!(
            self,
            Self::InProgress | Self::Paused { .. } | Self::RollingBack
        )
    }

    /// Returns whether the plan is rolling back, or was when it paused.
    pub const fn is_rolling_back(&self) -> bool {
        match self {
            Self::Paused { direction, .. } => matches!(direction, Direction::Back),
            status => matches!(status, Self::RollingBack),
        }
    }

    /// Returns whether the plan is moving toward its target, or was when it paused.
    pub const fn is_rolling_forward(&self) -> bool {
        self.is_active() && !self.is_rolling_back()
    }

    pub const fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Completed | Self::Failed | Self::RolledBack | Self::Cancelled
        )
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
