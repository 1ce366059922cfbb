//! Initializes a new cluster with its ID, settings, first node and first administrator. Also
//! defines `Settings`.

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::{Permission, Token};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::{QUORUM_LOSS_GRACE, SNAPSHOT_EVERY, TOKEN_TTL, VOTERS_MAX};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::new_node::{NewNode, insert_node};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Cluster, Reply, State};

/// The first command of a new cluster, after the leader's `OpenTerm`. `cluster` is the new
/// cluster's ID. `address`, `api` and `peer` are the first node's database, HTTP API and Raft
/// addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormCluster {
    pub cluster: String,
    pub node: NodeName,
    pub member: MemberId,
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
    pub settings: Settings,
    /// The ID and secret hash of the first administrator's token.
    pub token: Option<(String, Digest)>,
}

impl Apply for FormCluster {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn is_forwardable(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        if state.head.cluster.is_some() {
            return Err(Refusal::AlreadyFormed);
        }
        let Self {
            cluster,
            node,
            member,
            address,
            api,
            peer,
            zone,
            key,
            observe_only,
            settings,
            token,
        } = self;
        state.head.cluster = Some(Cluster {
            id: cluster.clone(),
            // The incarnation increases each time the cluster is recovered from a single member.
            incarnation: 1,
            settings: settings.clone(),
        });
        state.head.next_member = member.0.saturating_add(1);
        let first_node = NewNode {
            address,
            api,
            peer,
            zone,
            key: *key,
            observe_only: *observe_only,
        };
        insert_node(state, node, *member, &first_node);
        if let Some((id, hash)) = token {
            let expires_wall_ms = state.head.clock.wall_ms.saturating_add(TOKEN_TTL.0);
            let admin_permission = Permission::Role(Role::Admin);
            state.tokens.insert(Token {
                id: id.clone(),
                hash: *hash,
                permission: admin_permission,
                expires_wall_ms,
                revoked: false,
                created: None,
                revocation: None,
                rotated_wall_ms: None,
                key: None,
            });
        }
        context.facts.push(Fact::ClusterFormed {
            cluster: cluster.clone(),
            node: node.clone(),
            member: *member,
        });
        Ok(Reply::Joined {
            member: *member,
            incarnation: 1,
            cluster: cluster.clone(),
        })
    }
}

/// Cluster-wide settings, initialized when the cluster is formed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Settings {
    pub quorum_loss_grace_ms: u64,
    pub url_allow: Vec<String>,
    /// URL template for a release that is specified by version only, such as
    /// `https://releases.example.com/{version}/aegis-server`.
    pub release_source: Option<String>,
    pub voters_max: usize,
    /// Number of approvals that an update needs before it starts, not counting its creator.
    #[serde(default)]
    pub approvals: usize,
    /// Number of identity epochs between automatic state snapshots. 0 disables them.
    #[serde(default = "snapshot_every")]
    pub snapshot_every: u64,
    /// Number of voters that must approve a state snapshot. If omitted, a majority must.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_approvals: Option<usize>,
}

/// The serde default of `Settings::snapshot_every`.
const fn snapshot_every() -> u64 {
    SNAPSHOT_EVERY
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            quorum_loss_grace_ms: QUORUM_LOSS_GRACE.0,
            url_allow: Vec::new(),
            release_source: None,
            voters_max: VOTERS_MAX,
            approvals: 0,
            snapshot_every: SNAPSHOT_EVERY,
            snapshot_approvals: None,
        }
    }
}
