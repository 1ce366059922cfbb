//! Adds a node to the cluster state in exchange for a join token.

use aegis_updates_model::access::token::{Permission, REUSABLE_PREFIX, SPENT_PREFIX, Token};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::NODES_MAX;
use serde::{Deserialize, Serialize};

use super::update_addresses;
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::new_node::{NewNode, insert_node};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// A host's request to join. A retry by the same host returns the same member ID. `address`, `api`
/// and `peer` are the node's database, HTTP API and Raft addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCluster {
    /// The hash of the join token's secret.
    pub token: Digest,
    /// A random value that the joining host stores on disk. It identifies that host's retries.
    pub nonce: Digest,
    pub node: NodeName,
    pub address: String,
    pub api: String,
    pub peer: String,
    pub zone: Option<String>,
    /// SHA-256 of the member's public key. No other key is accepted for this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Digest>,
    /// Whether plans must leave the node alone until an operator enables updates with `ArmNode`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "watched")]
    pub observe_only: bool,
}

impl Apply for JoinCluster {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let head = &state.head;
        let cluster = head.cluster.as_ref().ok_or(Refusal::NotFormed)?;
        let (cluster, incarnation) = (cluster.id.clone(), cluster.incarnation);
        let joined_reply = |member| Reply::Joined {
            member,
            incarnation,
            cluster,
        };
        // Recognize a retry. A used token is stored under an ID made from the nonce and node name,
        // so that another host cannot claim this member ID with a fake retry.
        let spent_token_id = format!("{SPENT_PREFIX}{}/{}", self.nonce, self.node);
        let is_same_token = |token: &Token| token.hash == self.token;
        if state.tokens.get(&spent_token_id).is_some_and(is_same_token)
            && let Some(node) = state.nodes.get(&self.node)
        {
            return Ok(joined_reply(node.member));
        }
        // This is a first attempt: check the token, name, addresses and node limit.
        let id = find_unused_token(state, self).ok_or(Refusal::BadJoinToken)?;
        if state.nodes.contains_key(&self.node) {
            return Err(Refusal::NameTaken {
                node: self.node.clone(),
            });
        }
        update_addresses::check_addresses_unused(state, &self.node, &self.address, &self.peer)?;
        if state.nodes.len() >= NODES_MAX {
            return Err(Refusal::TooManyNodes { limit: NODES_MAX });
        }
        let member = MemberId(head.next_member);
        let reply = joined_reply(member);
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
            observe_only,
        } = self;
        insert_node(
            state,
            node,
            member,
            &NewNode {
                address,
                api,
                peer,
                zone,
                key: *key,
                observe_only: *observe_only,
            },
        );
        // Keep the spent token until it expires, to recognize retries.
        if let Some(token) = state.tokens.get(&id).cloned() {
            if !id.starts_with(REUSABLE_PREFIX) {
                state.tokens.remove(&id);
            }
            state.tokens.insert(Token {
                id: spent_token_id,
                ..token
            });
        }
        context.facts.push(Fact::NodeJoined {
            node: node.clone(),
            member,
        });
        Ok(reply)
    }
}

/// Returns the ID of the host's join token, if the token is valid and unused.
fn find_unused_token(state: &State, request: &JoinCluster) -> Option<String> {
    let now = state.head.clock.wall_ms;
    let is_usable = |token: &&Token| {
        token.hash == request.token
            && token.permission == Permission::Join
            && token.is_valid_at(now)
            && !token.is_spent()
    };
    state
        .tokens
        .values()
        .find(is_usable)
        .map(|token| token.id.clone())
}
