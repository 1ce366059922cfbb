//! What somebody changed of a plan after it was made.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// That the plan had afterwards.
    pub revision: u64,
    pub by: String,
    pub reason: Option<String>,
    pub wall_ms: u64,
    /// As in `verify 2m → 10m`.
    pub changes: Vec<String>,
}
