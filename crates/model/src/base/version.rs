//! The cluster version, which determines the entries that the Raft log may contain and how they are
//! applied. It is independent of the versions of aegis-updates and of the database.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cluster version, which determines the Raft log entries that members may write and how they
/// apply them. A build implements exactly one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(as = ClusterVersion)]
pub struct Cluster(pub u32);

impl Cluster {
    /// The version that this build implements.
    pub const CURRENT: Self = Self(8);
}

impl Default for Cluster {
    fn default() -> Self {
        Self::CURRENT
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
