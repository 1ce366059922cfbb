//! The record of an operator's change to an existing plan.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The plan's revision after the edit.
    pub revision: u64,
    /// The operator who made the edit.
    pub by: String,
    pub reason: Option<String>,
    /// When the edit was made, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The changed settings, such as `verify 2m → 10m`.
    pub changes: Vec<String>,
}
