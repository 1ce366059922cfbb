//! Spends a join token on one host.

use serde::{Deserialize, Serialize};

use super::move_node;
use crate::access::token::{Permission, SPENT, Token};
use crate::base::digest::Digest;
use crate::base::ids::{MemberId, NodeName};
use crate::base::limits::NODES_MAX;
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::new_node::{Newcomer, insert_node};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// The same joiner may come again: it gets the same member id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCluster {
    /// Of the join token's secret.
    pub token: Digest,
    /// Chosen at random by the joiner and kept on its disk: the same joiner may retry.
    pub nonce: Digest,
    pub node: NodeName,
    pub address: String,
    pub api: String,
    pub peer: String,
    pub zone: Option<String>,
    /// SHA-256 of its member's public key: nobody else's is taken for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Digest>,
    /// It was adopted: see [`crate::machine::commands::ArmNode`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watched: bool,
}

impl Apply for JoinCluster {
    fn who(&self) -> Who<'_> {
        Who::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let head = &state.head;
        let cluster = head.cluster.as_ref().ok_or(Refusal::NotFormed)?;
        let (cluster, incarnation) = (cluster.id.clone(), cluster.incarnation);
        let joined = |member| Reply::Joined {
            member,
            incarnation,
            cluster,
        };
        // Bound to this joiner's nonce and name, so that nobody retries into another's place.
        let spent = format!("{SPENT}{}/{}", self.nonce, self.node);
        let mine = |token: &Token| token.hash == self.token;
        if state.tokens.get(&spent).is_some_and(mine)
            && let Some(node) = state.nodes.get(&self.node)
        {
            return Ok(joined(node.member));
        }
        let id = unspent(state, self).ok_or(Refusal::BadJoinToken)?;
        if state.nodes.contains_key(&self.node) {
            return Err(Refusal::NameTaken {
                node: self.node.clone(),
            });
        }
        move_node::free(state, &self.node, &self.address, &self.peer)?;
        if state.nodes.len() >= NODES_MAX {
            return Err(Refusal::TooManyNodes { limit: NODES_MAX });
        }
        let member = MemberId(head.next_member);
        let reply = joined(member);
        state.head.next_member += 1;
        let Self {
            token: _,
            nonce: _,
            node,
            address,
            api,
            peer,
            zone,
            key,
            watched,
        } = self;
        insert_node(
            state,
            node,
            member,
            &Newcomer {
                address,
                api,
                peer,
                zone,
                key: *key,
                watched: *watched,
            },
        );
        // The spent token stays until it expires, for its joiner's retries.
        if let Some(token) = state.tokens.remove(&id) {
            state.tokens.insert(Token { id: spent, ..token });
        }
        context.facts.push(Fact::NodeJoined {
            node: node.clone(),
            member,
        });
        Ok(reply)
    }
}

/// The join token that this joiner carries, if it is good and nobody spent it.
fn unspent(state: &State, joiner: &JoinCluster) -> Option<String> {
    let now = state.head.clock.wall_ms;
    let good = |token: &&Token| {
        token.hash == joiner.token
            && token.grants == Permission::Join
            && token.is_valid_at(now)
            && !token.is_spent()
    };
    state
        .tokens
        .values()
        .find(good)
        .map(|token| token.id.clone())
}
