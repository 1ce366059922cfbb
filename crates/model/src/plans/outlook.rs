//! What a host expects for the data of its node.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What to expect of a node after its host's report. The values are in order of severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Outlook {
    /// The host has exported what the drained database holds only in memory.
    RebootKeepsData,
    RebootMayLoseData,
    /// The rollback failed, and the host will try to reinstall the binary that worked.
    FallsBack,
}
