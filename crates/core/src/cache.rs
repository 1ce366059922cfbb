//! What is cached under a key may be served from an epoch on, its floor. Floors are in the log, so every member knows them;
//! the values are each member's own.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floor {
    pub key: String,
    /// Only rises.
    pub epoch: u64,
}
