//! The version of this crate, and the database versions that the cluster's nodes run.
//!
//! ```
//! use aegis_updates::orchestrator::Error;
//! use aegis_updates::version::cluster_versions;
//!
//! async fn print_versions() -> Result<(), Error> {
//!     for node in cluster_versions().await?.nodes {
//!         println!("{}: {}", node.name, node.version.as_deref().unwrap_or("unknown"));
//!     }
//!     Ok(())
//! }
//! ```

use aegis_updates_api::nodes;
use serde::{Deserialize, Serialize};

use crate::orchestrator::{Error, UpdateOrchestrator};

/// The version of this crate.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The database version that one node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVersion {
    /// The node's name in the cluster.
    pub node_id: String,
    /// The same as `node_id`.
    pub name: String,
    /// The version that the database reports. `None` if it is unknown or the host is unreachable.
    pub version: Option<String>,
    /// The SHA-256 digest of the running binary, as 64 hexadecimal digits. `None` if it is unknown
    /// or the host is unreachable.
    pub binary_sha256: Option<String>,
    /// Whether the node's daemon is reachable.
    pub reachable: bool,
}

/// The database versions of all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterVersionInfo {
    /// The nodes, sorted by name.
    pub nodes: Vec<NodeVersion>,
    /// Whether all nodes are reachable and run the same version and binary.
    pub agree: bool,
}

/// Asks the local daemon which version each node runs.
///
/// # Errors
///
/// Returns `no_daemon` if the daemon is unreachable, or the daemon's error if it cannot read the
/// cluster state. An unreachable node is not an error.
pub async fn cluster_versions() -> Result<ClusterVersionInfo, Error> {
    UpdateOrchestrator::new("", "").cluster_versions().await
}

impl UpdateOrchestrator {
    /// Returns the version that each node of this orchestrator's cluster runs.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`cluster_versions`].
    pub async fn cluster_versions(&self) -> Result<ClusterVersionInfo, Error> {
        let response: nodes::Versions = self.client()?.versions().await?;
        let nodes: Vec<_> = response.nodes.into_iter().map(node_version).collect();
        let agree = response.agree && nodes.iter().all(|node| node.version.is_some());
        Ok(ClusterVersionInfo { nodes, agree })
    }
}

/// Converts the API's entry. For an unreachable host, the API repeats its last report, which may be
/// stale and is dropped here.
fn node_version(node: nodes::NodeVersion) -> NodeVersion {
    let digest = node.binary_hash.filter(|_| node.reachable);
    NodeVersion {
        node_id: node.node_id.to_string(),
        name: node.name.to_string(),
        version: node.version.filter(|_| node.reachable),
        binary_sha256: digest.map(|digest| digest.to_string()),
        reachable: node.reachable,
    }
}
