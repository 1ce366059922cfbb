//! Request and response types for nodes. A response combines the node's replicated state with the
//! latest health sample that the leader received from its host.
//!
//! Field names are part of the wire format. These need explanation:
//!
//! - `in_hand` is true while the node holds a slot, which is its share of the limit on nodes that
//!   may be down at once. `in_hand_of` is the plan that took the slot.
//! - `doing` is the goal of the node's unfinished intent (the leader's instruction to its host).
//! - `drifted` describes a change that was made outside aegis-updates and not yet accepted.
//! - `watched` means observe-only, and `leads` marks the Raft leader.
//! - `age_ms` is the age of the health sample.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::restart::version_of;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::label::Label;
use aegis_updates_model::fleet::node;
use aegis_updates_model::fleet::view::Remarks;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::member::HostView;

/// The leader's latest view of each host, by node name.
pub type Hosts = BTreeMap<NodeName, HostView>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Nodes {
    pub nodes: Vec<Node>,
    /// Null after a linearizable read.
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeResponse {
    pub node: Node,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseLog {
    /// The log lines, oldest first.
    pub lines: Vec<String>,
    /// Why the log could not be read. Without excerpts, that is an error response instead.
    pub problem: Option<String>,
    /// The output of recent failures on the host, oldest first. A restart of its daemon clears them.
    pub excerpts: Vec<Excerpt>,
}

/// The last output of a failed database, trial, hook, check or probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Excerpt {
    /// What produced the output, in words. A host keeps the newest excerpt of each source.
    pub source: String,
    pub recorded_at: Option<String>,
    pub lines: Vec<String>,
}

/// The copies of a node's data directory that its host keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataCopies {
    /// The copies, oldest first.
    pub copies: Vec<DataCopy>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataCopy {
    pub id: CopyId,
    pub kind: CopyKind,
    /// The binary that wrote the files. Null if unknown.
    pub binary: Option<Digest>,
    /// The version of that binary. Null if the cluster does not know it.
    pub version: Option<String>,
    pub created_unix_ms: u64,
    pub age_ms: u64,
    /// The size of the files.
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Node {
    pub node: NodeName,
    pub member: MemberId,
    pub zone: Option<String>,
    /// The node's labels, including `zone`.
    pub labels: Vec<Label>,
    pub address: String,
    pub api: String,
    pub leads: bool,
    pub voter: bool,
    pub reachable: bool,
    pub age_ms: Option<u64>,
    // From the health sample, so null if there is none. `ready` is the readiness that the load
    // balancer sees, and `drained` means that the node was taken out of rotation.
    pub healthy: Option<bool>,
    pub ready: Option<bool>,
    pub drained: Option<bool>,
    pub step: Option<Step>,
    pub disk_free_bytes: Option<u64>,
    pub version: Option<String>,
    // `digest` identifies the running binary, and `installed` the binary on disk.
    pub digest: Option<Digest>,
    pub installed: Option<Digest>,
    pub in_hand: bool,
    pub in_hand_of: Option<PlanId>,
    pub doing: Option<String>,
    pub drifted: Option<String>,
    /// Whether the node is observe-only. Plans cannot act on an adopted node until it is armed.
    pub watched: bool,
    /// The reason that an operator gave for marking the host down. Null if it is not marked.
    pub marked_down: Option<String>,
    /// The losses of data that no operator has accepted or acknowledged.
    pub losses: Vec<LostData>,
    /// Human-readable details reported by the host.
    pub remarks: Remarks,
}

/// The version that each node runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Versions {
    pub updater_version: String,
    /// The node that served the request.
    pub node: NodeName,
    /// The database version on the node that served the request, as in Aegis's built-in updater.
    pub version: Option<String>,
    /// The same as `node`.
    pub node_id: Option<NodeName>,
    /// The same as `node`.
    pub node_name: Option<NodeName>,
    pub nodes: Vec<NodeVersion>,
    // Whether all nodes report the same release.
    pub agree: bool,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeVersion {
    pub node_id: NodeName,
    pub name: NodeName,
    pub member: MemberId,
    pub version: Option<String>,
    pub binary_hash: Option<Digest>,
    /// The version of the node's daemon. Null if its host has not reported it.
    pub updater_version: Option<String>,
    pub reachable: bool,
    pub age_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Undrain {
    /// Return the node to service after this delay instead of immediately. Use this to extend a
    /// drain.
    #[serde(default)]
    pub after: Option<String>,
}

/// Changes to a node's labels. Other labels are left unchanged.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LabelNode {
    pub set: Vec<Label>,
    /// The keys of the labels to remove.
    pub remove: Vec<NodeName>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseSlot {
    /// The operator's confirmation that the host is powered off.
    #[serde(default)]
    pub host_is_off: bool,
}

impl Node {
    pub fn from_state(node: &node::Node, hosts: &Hosts, state: &State) -> Self {
        let host = hosts.get(&node.name);
        let sample = host.and_then(|host| host.sample.as_ref());
        // An intent that has a result is finished.
        let intent = node.intent.as_ref().filter(|_| node.result.is_none());
        let (version, digest) = running_binary(node, host);
        Self {
            node: node.name.clone(),
            member: node.member,
            zone: node.zone.clone(),
            labels: node.labels(),
            address: node.address.clone(),
            api: node.api.clone(),
            leads: state.head.term.leader == Some(node.member),
            voter: state.head.membership.voters.contains(&node.member),
            reachable: host.is_some_and(|host| host.reachable),
            age_ms: host.and_then(|host| host.age_ms),
            healthy: sample.map(|sample| sample.healthy),
            ready: sample.map(|sample| sample.ready),
            drained: sample.map(|sample| sample.drained),
            step: sample.and_then(|sample| sample.step),
            disk_free_bytes: sample.map(|sample| sample.disk_free_bytes),
            version,
            digest,
            installed: node.database.installed,
            in_hand: node.slot.is_some(),
            in_hand_of: node.slot.as_ref().map(|slot| slot.plan),
            doing: intent.map(|intent| intent.goal.name().to_owned()),
            drifted: node.drift.clone(),
            watched: node.observe_only,
            marked_down: node.marked_down.as_ref().map(|mark| mark.reason.clone()),
            losses: node.losses.clone(),
            remarks: sample
                .map(|sample| sample.remarks.clone())
                .unwrap_or_default(),
        }
    }
}

impl DataCopy {
    /// Adds the copy's age at `wall_ms`, and the version of its binary.
    pub fn new(copy: CopyInfo, state: &State, wall_ms: u64) -> Self {
        let version = copy.binary.and_then(|digest| {
            let mut databases = state.nodes.values().map(|node| &node.database);
            let running = databases.find(|database| database.digest == Some(digest));
            version_of(state, digest).or_else(|| running?.version.clone())
        });
        Self {
            id: copy.id,
            kind: copy.kind,
            binary: copy.binary,
            version,
            created_unix_ms: copy.created_unix_ms,
            age_ms: wall_ms.saturating_sub(copy.created_unix_ms),
            bytes: copy.bytes,
        }
    }
}

impl NodeVersion {
    pub fn from_node(node: &node::Node, hosts: &Hosts) -> Self {
        let host = hosts.get(&node.name);
        let (version, binary_hash) = running_binary(node, host);
        Self {
            node_id: node.name.clone(),
            name: node.name.clone(),
            member: node.member,
            version,
            binary_hash,
            updater_version: host
                .and_then(|host| host.sample.as_ref())
                .and_then(|sample| sample.remarks.daemon_version.clone()),
            reachable: host.is_some_and(|host| host.reachable),
            age_ms: host.and_then(|host| host.age_ms),
        }
    }
}

/// Returns the version and digest that the node runs. Prefers the latest health sample, which is
/// fresher than the host's last report in the Raft log.
fn running_binary(node: &node::Node, host: Option<&HostView>) -> (Option<String>, Option<Digest>) {
    match host.and_then(|host| host.sample.as_ref()) {
        Some(sample) => (sample.version.clone(), sample.digest),
        None => (node.database.version.clone(), node.database.digest),
    }
}
