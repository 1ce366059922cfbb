//! The cluster as a whole, and its members.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::nodes::Hosts;
use super::texts::Lifetime;
use crate::base::digest::Digest;
use crate::base::ids::{MemberId, NodeName, PlanId};
use crate::base::version::{self, Supported};
use crate::control::service::{Consensus, Identity, Reading};
use crate::fleet::node::Node;
use crate::machine::commands::Settings;
use crate::machine::image;
use crate::machine::state::{JournalHead, State};

/// Who leads, who votes, how fresh the quorum is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    pub cluster: String,
    /// The cluster version that was agreed on.
    pub version: version::Cluster,
    pub incarnation: Option<u64>,
    pub settings: Option<Settings>,
    pub leader: Option<NodeName>,
    pub leader_member: Option<MemberId>,
    pub term: u64,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    pub changing: bool,
    /// While the cluster's CA is being replaced: how far that is, and whom it waits for.
    pub replacing_ca: Option<String>,
    pub asked: Asked,
    pub live_plans: Vec<PlanId>,
    /// The first entry of `live_plans`.
    #[schema(deprecated)]
    pub live_plan: Option<PlanId>,
    pub run_ms: u64,
    pub journal: JournalHead,
    /// Only where it is asked for: `?digest=true`.
    pub state: Option<StateDigest>,
    pub stale_ms: Option<u64>,
}

/// The member that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Asked {
    pub node: NodeName,
    pub member: MemberId,
    pub role: String,
    pub applied: u64,
    pub quorum_ack_age_ms: Option<u64>,
    pub insecure_plaintext: bool,
    pub supports: Supported,
}

/// Equal on members that show the same index.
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
    pub peer: String,
    pub api: String,
    pub zone: Option<String>,
    pub role: MemberRole,
    pub leads: bool,
    /// Null: its daemon was not heard.
    pub supports: Option<Supported>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Voter,
    Learner,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    #[schema(value_type = NodeName)]
    pub to: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Replace {
    #[schema(value_type = NodeName)]
    pub old: String,
    /// A member already: `cluster join` comes first.
    #[schema(value_type = NodeName)]
    pub new: String,
}

/// What is absent stays as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Set {
    /// All origins from which releases may come.
    pub url_allow: Option<Vec<String>>,
    /// Where a version lies that is named alone: a URL with `{version}` in it. An empty text: no longer any.
    pub release_source: Option<String>,
    pub max_voters: Option<usize>,
    /// So many people must approve an update that somebody else made, before it begins.
    pub approvals: Option<usize>,
    /// After so many identity epochs a snapshot is taken by itself; 0: never.
    pub snapshot_every: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceCa {
    /// Absent: the cluster makes one.
    pub ca: Option<OwnCa>,
}

/// A CA that somebody has already. It holds a key: nothing prints it.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OwnCa {
    /// PEM, as is the key.
    pub certificate: String,
    pub key: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Moved {
    /// `host:port` of its member listener.
    pub peer: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Finalize {
    /// Absent: the newest that any member supports.
    pub version: Option<version::Cluster>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finalized {
    pub changed: bool,
    pub version: version::Cluster,
}

impl Cluster {
    pub fn of(reading: &Reading, consensus: Consensus, identity: Identity) -> Self {
        let state = &reading.state;
        let live_plans = state.live_plan_ids();
        let formed = state.head.cluster.as_ref();
        let leader = consensus
            .leader
            .and_then(|member| state.node_of_member(member));
        Self {
            cluster: identity.cluster,
            version: state.head.version,
            incarnation: formed.map(|cluster| cluster.incarnation),
            settings: formed.map(|cluster| cluster.settings.clone()),
            leader: leader.map(|node| node.name.clone()),
            leader_member: consensus.leader,
            term: consensus.term,
            voters: consensus.voters,
            learners: consensus.learners,
            changing: consensus.changing || state.head.membership.is_changing(),
            replacing_ca: None,
            asked: Asked {
                node: identity.node,
                member: identity.member,
                role: consensus.role,
                applied: consensus.applied,
                quorum_ack_age_ms: consensus.quorum_ack_age_ms,
                insecure_plaintext: identity.insecure_plaintext,
                supports: Supported::OURS,
            },
            live_plan: live_plans.first().copied(),
            live_plans,
            run_ms: state.run_ms(),
            journal: state.head.journal.clone(),
            state: None,
            stale_ms: reading.stale_ms,
        }
    }
}

impl StateDigest {
    /// The whole state is hashed, so only who asks pays.
    pub fn of(state: &State) -> Self {
        Self {
            index: state.head.applied,
            digest: image::digest(state).ok(),
        }
    }
}

impl Member {
    pub fn of(node: &Node, hosts: &Hosts, leader: Option<MemberId>, state: &State) -> Self {
        let votes = state.head.membership.voters.contains(&node.member);
        Self {
            node: node.name.clone(),
            member: node.member,
            peer: node.peer.clone(),
            api: node.api.clone(),
            zone: node.zone.clone(),
            role: match votes {
                true => MemberRole::Voter,
                false => MemberRole::Learner,
            },
            leads: leader == Some(node.member),
            supports: hosts.get(&node.name).and_then(|host| host.supports),
        }
    }
}

/// Nothing is rolled for that long.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    #[schema(value_type = Lifetime)]
    pub ttl: String,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LetGo {
    /// Also what others hold up.
    #[serde(default)]
    pub all: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Holds {
    pub holds: Vec<Held>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Held {
    /// Each person has one hold, called as the journal calls them.
    pub id: String,
    pub by: String,
    pub reason: String,
    pub until: Option<String>,
}
