//! How far a plan is.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Direction {
    Forward,
    Back,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Pending,
    InProgress,
    /// Remembers which way it was going; `quorum_lost` when that is why, or happened meanwhile.
    Paused {
        of: Direction,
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

    pub const fn is_live(&self) -> bool {
        matches!(
            self,
            Self::InProgress | Self::Paused { .. } | Self::RollingBack
        )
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
