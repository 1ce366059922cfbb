//! Request and response types for cluster status, settings, membership, CA rotation and holds. A
//! hold blocks rolls (rolling updates) for a limited time.
//!
//! Field names are part of the wire format. These need explanation:
//!
//! - `incarnation` starts at 1 and increases with each `cluster recover`.
//! - `changing` is true while a membership change is in progress.
//! - `asked` is the member that served the request, and `leads` marks the Raft leader.
//! - `live_plans` are the active plans: those that have started and not ended.
//! - `run_ms` is the replicated clock that advances only while the cluster has a quorum.
//! - `stale_ms` is the possible age of a local read, and null after a linearizable read.

use aegis_updates_cluster::state_machine::commands::Settings;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::{JournalHead, State};
use aegis_updates_model::base::address::redact_urls;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::base::version;
use aegis_updates_model::fleet::node::Node;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::nodes::Hosts;
use crate::member::{Identity, OtherVersion, RaftStatus, StateRead};
use crate::schema::Lifetime;

/// The cluster's leader, voters and quorum status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    pub cluster: String,
    /// The current cluster version.
    pub version: version::Cluster,
    pub incarnation: Option<u64>,
    pub settings: Option<Settings>,
    pub leader: Option<NodeName>,
    pub leader_member: Option<MemberId>,
    pub term: u64,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    pub changing: bool,
    /// The progress of a CA rotation and the members it is waiting for. Null if none is in
    /// progress.
    pub replacing_ca: Option<String>,
    pub asked: RespondingMember,
    pub live_plans: Vec<PlanId>,
    pub run_ms: u64,
    pub journal: JournalHead,
    /// The digest of the replicated state. Null unless the request has `?digest=true`.
    pub state: Option<StateDigest>,
    pub stale_ms: Option<u64>,
}

/// The member that served the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RespondingMember {
    pub node: NodeName,
    pub member: MemberId,
    pub role: String,
    // The index of the last Raft log entry that this member applied.
    pub applied: u64,
    // Time since a majority last acknowledged the leader. Known only on the leader.
    pub quorum_ack_age_ms: Option<u64>,
    // Whether the API listens on a non-loopback address without TLS.
    pub insecure_plaintext: bool,
}

/// A digest of the replicated state. Members at the same log index have the same digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StateDigest {
    pub index: u64,
    pub digest: Option<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Members {
    pub members: Vec<Member>,
    pub changing: bool,
    pub version: version::Cluster,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    pub node: NodeName,
    pub member: MemberId,
    // `peer` is the address for Raft traffic, and `api` the address of the HTTP API.
    pub peer: String,
    pub api: String,
    pub zone: Option<String>,
    pub role: MemberRole,
    pub leads: bool,
    /// Set while the member's daemon responds with another cluster version, during an upgrade.
    pub other_version: Option<OtherVersion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Voter,
    Learner,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferLeaderRequest {
    #[schema(value_type = NodeName)]
    pub to: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceMemberRequest {
    #[schema(value_type = NodeName)]
    pub old: String,
    /// The replacement, which must already have joined the cluster.
    #[schema(value_type = NodeName)]
    pub new: String,
}

/// Changes to the cluster settings. Omitted fields are left unchanged.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingsRequest {
    /// The complete list of origins from which releases may be fetched.
    pub url_allow: Option<Vec<String>>,
    /// A URL template containing `{version}`, used for rolls that specify only a version. An empty
    /// string clears it.
    pub release_source: Option<String>,
    pub max_voters: Option<usize>,
    /// The number of approvals that an update needs before it can start. Its author cannot approve
    /// it.
    pub approvals: Option<usize>,
    /// The number of identity epochs between automatic state snapshots. 0 disables them.
    pub snapshot_every: Option<u64>,
    /// The number of voters that must approve a state snapshot, from a majority to all of them.
    /// 0 restores the default, a majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_approvals: Option<usize>,
}

#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceCa {
    /// The CA to use. If omitted, the cluster generates one.
    pub ca: Option<ProvidedCa>,
}

/// An existing CA. Its private key is never printed.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProvidedCa {
    /// The CA certificate in PEM format. `key` is also PEM.
    pub certificate: String,
    pub key: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberAddressRequest {
    /// The new `host:port` of the member's peer listener.
    pub peer: String,
}

impl Cluster {
    /// Builds the response. `replacing_ca` and `state` are left for the caller to fill in.
    pub fn new(state_read: &StateRead, raft_status: RaftStatus, identity: Identity) -> Self {
        let state = &state_read.state;
        let cluster_info = state.head.cluster.as_ref();
        let leader = raft_status
            .leader
            .and_then(|member| state.node_of_member(member));
        Self {
            cluster: identity.cluster,
            version: state.head.version,
            incarnation: cluster_info.map(|cluster| cluster.incarnation),
            settings: cluster_info.map(|cluster| Settings {
                release_source: cluster.settings.release_source.as_deref().map(redact_urls),
                ..cluster.settings.clone()
            }),
            leader: leader.map(|node| node.name.clone()),
            leader_member: raft_status.leader,
            term: raft_status.term,
            voters: raft_status.voters,
            learners: raft_status.learners,
            changing: raft_status.changing || state.head.membership.is_changing(),
            replacing_ca: None,
            asked: RespondingMember {
                node: identity.node,
                member: identity.member,
                role: raft_status.role,
                applied: raft_status.applied,
                quorum_ack_age_ms: raft_status.quorum_ack_age_ms,
                insecure_plaintext: identity.insecure_plaintext,
            },
            live_plans: state.active_plan_ids(),
            run_ms: state.run_ms(),
            journal: state.head.journal.clone(),
            state: None,
            stale_ms: state_read.stale_ms,
        }
    }
}

impl StateDigest {
    /// Hashes the entire state. This is expensive, so it is done only on request.
    pub fn from_state(state: &State) -> Self {
        Self {
            index: state.head.applied,
            digest: persistence::digest(state).ok(),
        }
    }
}

impl Member {
    pub fn from_node(node: &Node, hosts: &Hosts, leader: Option<MemberId>, state: &State) -> Self {
        let is_voter = state.head.membership.voters.contains(&node.member);
        Self {
            node: node.name.clone(),
            member: node.member,
            peer: node.peer.clone(),
            api: node.api.clone(),
            zone: node.zone.clone(),
            role: if is_voter {
                MemberRole::Voter
            } else {
                MemberRole::Learner
            },
            leads: leader == Some(node.member),
            other_version: hosts.get(&node.name).and_then(|host| host.other_version),
        }
    }
}

/// A request to block rolls for the duration `ttl`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HoldRequest {
    #[schema(value_type = Lifetime)]
    pub ttl: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseHoldRequest {
    /// Also release other operators' holds.
    #[serde(default)]
    pub all: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Holds {
    pub holds: Vec<ActiveHold>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ActiveHold {
    /// The hold's ID, which is its owner's name in the journal. Each operator has at most one hold.
    pub id: String,
    pub by: String,
    pub reason: String,
    pub until: Option<String>,
}
