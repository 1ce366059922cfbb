//! Creates the state row of a new node, for `FormCluster` and `JoinCluster`.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::observation::Database;

use super::removed_nodes;
use super::state::State;

/// The addresses and attributes that a host supplies when it forms or joins a cluster.
pub(crate) struct NewNode<'a> {
    /// The database's address.
    pub address: &'a str,
    /// The address of the daemon's HTTP API.
    pub api: &'a str,
    /// The address for Raft traffic.
    pub peer: &'a str,
    pub zone: &'a Option<String>,
    /// SHA-256 of the member's public key.
    pub key: Option<Digest>,
    /// Whether plans must leave the node alone until an operator enables updates.
    pub observe_only: bool,
}

/// Adds the node to the state, with no work assigned and nothing known about its database.
pub(crate) fn insert_node(
    state: &mut State,
    name: &NodeName,
    member: MemberId,
    new_node: &NewNode<'_>,
) {
    // The incarnation increases each time the cluster is recovered from a single member.
    let incarnation = state
        .head
        .cluster
        .as_ref()
        .map_or(1, |cluster| cluster.incarnation);
    // The generation is the version of the node's desired state. Start it at the applied index, so
    // that a node that reuses a name has a newer generation than any that the old host may still
    // hold.
    let number = state.head.applied;
    let mut node = Node {
        name: name.clone(),
        member,
        address: new_node.address.to_owned(),
        api: new_node.api.to_owned(),
        peer: new_node.peer.to_owned(),
        zone: new_node.zone.clone(),
        labels: state.head.restored_labels.remove(name).unwrap_or_default(),
        key: new_node.key,
        observe_only: new_node.observe_only,
        generation: Generation {
            incarnation,
            number,
        },
        intent: None,
        open_permits: Vec::new(),
        result: None,
        sequence: 0,
        database: Database::default(),
        slot: None,
        drift: None,
        accepted_digest: None,
        cutover: None,
        marked_down: None,
        losses: Vec::new(),
        lost_in: Default::default(),
    };
    removed_nodes::restore_node(state, &mut node);
    state.nodes.insert(node);
}
