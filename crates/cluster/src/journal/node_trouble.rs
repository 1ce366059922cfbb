//! The reasons for which the leader reports a node as failing outside a plan.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a node needs an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeTrouble {
    /// Its daemon has stopped reporting.
    Unreachable,
    /// Its database is down or unhealthy.
    Unhealthy,
    /// Its database keeps crashing, even if it is healthy between two crashes.
    Crashing,
}

impl NodeTrouble {
    /// Returns the rest of a sentence that begins with the node's name.
    pub(super) const fn describe(self) -> &'static str {
        match self {
            Self::Unreachable => "is unreachable",
            Self::Unhealthy => "has an unhealthy database",
            Self::Crashing => "has a database that keeps crashing",
        }
    }
}
