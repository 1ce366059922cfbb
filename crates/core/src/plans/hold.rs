//! Somebody's word that nothing is rolled for a while: an incident, a holiday. The way back stays open.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub reason: String,
    pub until_wall_ms: u64,
}
