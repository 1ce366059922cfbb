//! A hold: an operator's temporary stop on all rolling updates, restarts and drains, for example
//! during an incident or a holiday. Rollbacks are exempt.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub reason: String,
    /// When the hold expires, in milliseconds since the Unix epoch.
    pub until_wall_ms: u64,
    /// When the hold was placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_wall_ms: Option<u64>,
}
