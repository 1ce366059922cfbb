//! Updates a node's database, API and peer addresses, as reported by its host.

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateAddresses {
    pub node: NodeName,
    /// The database's address.
    pub address: String,
    /// The address of the daemon's HTTP API.
    pub api: String,
    /// The address for Raft traffic.
    pub peer: String,
}

impl Apply for UpdateAddresses {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Host(&self.node)
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            node: name,
            address,
            api,
            peer,
        } = self;
        check_addresses_unused(state, name, address, peer)?;
        let node = state.node(name)?;
        if (&node.address, &node.api, &node.peer) == (address, api, peer) {
            return Ok(Reply::Unchanged);
        }
        let node = state.node_mut(name)?;
        node.address.clone_from(address);
        node.api.clone_from(api);
        node.peer.clone_from(peer);
        context.facts.push(Fact::NodeMoved {
            node: name.clone(),
            address: address.clone(),
            peer: peer.clone(),
        });
        Ok(Reply::Done)
    }
}

/// Rejects a database or peer address that another node already uses.
///
/// Two nodes with one address would count one database twice, so the loss of a host could go
/// unnoticed.
pub(crate) fn check_addresses_unused(
    state: &State,
    name: &NodeName,
    address: &str,
    peer: &str,
) -> Result<(), Refusal> {
    let others = || state.nodes.values().filter(|node| node.name != *name);
    let conflicts = [
        (others().find(|node| node.address == address), address),
        (others().find(|node| node.peer == peer), peer),
    ];
    match conflicts
        .into_iter()
        .find_map(|(node, address)| Some((node?, address)))
    {
        None => Ok(()),
        Some((node, address)) => Err(Refusal::AddressTaken {
            node: node.name.clone(),
            address: address.to_owned(),
        }),
    }
}
