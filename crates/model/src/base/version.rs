//! The cluster version, which determines the entries that the Raft log may contain and how they are
//! applied. It is independent of the versions of aegis-updates and of the database.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cluster version, which determines the Raft log entries that members may write and how they
/// apply them. It never decreases, and only an operator can raise it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
#[schema(as = ClusterVersion)]
pub struct Cluster(pub u32);

/// The range of cluster versions that a daemon supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Supported {
    pub oldest: Cluster,
    pub newest: Cluster,
}

/// The cluster's version is outside the range that this daemon supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster is at version {version}, but this daemon supports {supported}; start the {} daemon",
    if *version > supported.newest { "newer" } else { "older" }
)]
pub struct UnsupportedVersion {
    version: Cluster,
    supported: Supported,
}

impl Cluster {
    /// The version of a cluster whose state records none.
    pub const FIRST: Self = Self(1);
    /// Adds the migration checkpoint entry, and format numbers that older builds reject.
    pub const SECOND: Self = Self(2);
    /// Adds the record of lost data, the retry of a failed rollback, and the restore of a
    /// data-directory copy.
    pub const THIRD: Self = Self(3);
    /// Keeps a removed node's labels, losses and rollback target until it joins again, and lets a
    /// plan that allows drift clear it.
    pub const FOURTH: Self = Self(4);
    /// Records which waits of a plan the operator has set.
    pub const FIFTH: Self = Self(5);
    /// Spares a release the quarantine if the host's own firewall rules made it fail.
    pub const SIXTH: Self = Self(6);
    /// Rolls back a node that fails during a pause for a loss or for failing statements, and records
    /// a node's crashes in its plan.
    pub const SEVENTH: Self = Self(7);
    /// The version that this build implements.
    pub const CURRENT: Self = Self(7);
}

impl Default for Cluster {
    fn default() -> Self {
        Self::FIRST
    }
}

impl Supported {
    /// The range that this build supports.
    pub const THIS_BUILD: Self = Self {
        oldest: Cluster::FIRST,
        newest: Cluster::SEVENTH,
    };

    /// The range assumed for a daemon that does not report one.
    pub const FIRST: Self = Self {
        oldest: Cluster::FIRST,
        newest: Cluster::FIRST,
    };

    pub fn includes(self, version: Cluster) -> bool {
        self.oldest <= version && version <= self.newest
    }

    pub fn check(self, version: Cluster) -> Result<(), UnsupportedVersion> {
        let error = UnsupportedVersion {
            version,
            supported: self,
        };
        self.includes(version).then_some(()).ok_or(error)
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Supported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.oldest == self.newest {
            write!(f, "only {}", self.newest)
        } else {
            write!(f, "{} to {}", self.oldest, self.newest)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_version_error_names_the_remedy() {
        let supported = Supported {
            oldest: Cluster(2),
            newest: Cluster(3),
        };
        assert!(supported.check(Cluster(2)).is_ok() && supported.check(Cluster(3)).is_ok());
        let newer = supported.check(Cluster(4)).unwrap_err().to_string();
        assert!(newer.contains("version 4") && newer.ends_with("start the newer daemon"));
        let older = supported.check(Cluster(1)).unwrap_err().to_string();
        assert!(older.contains("2 to 3") && older.ends_with("start the older daemon"));
    }
}
