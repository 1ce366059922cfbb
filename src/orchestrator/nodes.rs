//! Matches the caller's nodes with those of the cluster.

use aegis_updates_api::client::Client;
use aegis_updates_api::node_ref::NodeDescription;

use super::{ClusterNode, Error};

/// Returns the cluster's name for each node.
pub(super) async fn resolve(client: &Client, nodes: &[ClusterNode]) -> Result<Vec<String>, Error> {
    let listed = client.nodes().await?.nodes;
    let known: Vec<_> = listed
        .iter()
        .map(|it| (it.node.as_str(), it.address.as_str()))
        .collect();
    let find = |ClusterNode {
                    node_id,
                    name,
                    address,
                    is_leader,
                }| {
        let found = NodeDescription {
            node_id,
            name,
            address,
            is_leader,
        }
        .find(&known);
        found.map_err(|why| Error::new("ambiguous_node", why.to_string()))
    };
    nodes.iter().cloned().map(find).collect()
}
