//! The values that a member supplies to the HTTP layer: state reads, plan previews, host health,
//! Raft status and its own identity. The response types are built from them.
//!
//! Also defines the query options `Order` and `Consistency`, which the CLI uses as flag values.

use std::sync::Arc;

use aegis_updates_cluster::advice::wait::Wait;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::fleet::view::{Host, Liveness, Sample};
use aegis_updates_model::forecast::Forecast;
use aegis_updates_model::plans::gates::BlockedGate;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Sort order of journal records
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ToSchema, ValueEnum)]
#[schema(as = JournalOrder, rename_all = "snake_case")]
pub enum Order {
    #[default]
    /// Oldest record first
    Oldest,
    /// Newest record first
    Newest,
}

/// Consistency level of a read
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ToSchema, ValueEnum)]
#[schema(rename_all = "snake_case")]
pub enum Consistency {
    /// Read the latest state, confirmed by a quorum
    #[default]
    Linearizable,
    /// Read this member's copy, which may be stale; works without quorum
    Local,
}

/// The result of a read: an immutable copy of the state, which the caller can hold indefinitely.
#[derive(Debug, Clone)]
pub struct StateRead {
    pub state: Arc<State>,
    /// Time since this member last knew that the cluster could commit. `None` for a linearizable
    /// read.
    pub stale_ms: Option<u64>,
}

/// The predicted effect of executing a plan specification now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
// A wave is a group of nodes that are updated at the same time.
pub struct Preview {
    /// The nodes in update order, grouped into waves.
    pub waves: Vec<Vec<PreviewNode>>,
    /// The node that would take over leadership before the leader's own node is updated.
    pub handoff_to: Option<NodeName>,
    /// The number of databases that must stay healthy while a node is down.
    pub min_available: usize,
    /// The estimated duration of the whole plan.
    pub takes_ms: u64,
    /// The part of `takes_ms` in which nodes soak.
    pub soak_ms: u64,
    /// Warnings for the operator to read before starting the plan.
    pub cautions: Vec<String>,
    /// The path of the binary inside the release's archive.
    pub binary_path: Option<String>,
    /// The safety checks that would block the first node.
    pub blocked: Vec<BlockedGate>,
    /// The rejection that creating or executing the plan would return now.
    pub refused: Option<Refusal>,
    /// A digest of the state that the preview is based on. A request to execute the plan can
    /// include it, and then fails if that state has changed. `None` until every selected node has
    /// reported what it runs.
    pub basis: Option<Digest>,
}

/// A node in a plan preview.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PreviewNode {
    /// The node's name.
    pub node: NodeName,
    /// Whether the node's daemon is the Raft leader.
    pub leads: bool,
    /// The version that the node's database is running, if known.
    pub running: Option<String>,
    /// Whether the node already runs a binary with the release's digest, and so would not be
    /// restarted.
    pub already_there: bool,
    /// Free disk space for releases on the node's host, in bytes. Null if the host was unreachable.
    pub disk_free_bytes: Option<u64>,
    /// Size of the release in bytes, from a host that has it or else from its origin. Null if the
    /// size is unknown or `artifact_error` is set.
    pub artifact_bytes: Option<u64>,
    /// Why the host cannot fetch or install the release. Null if there is no error or the host was
    /// unreachable.
    pub artifact_error: Option<String>,
    /// Whether `artifact_error` is from the request to the release's origin. Null if there is no
    /// error.
    pub origin_failed: Option<bool>,
    /// What happens to writes if the node is the database's primary. It is also among the `cautions`.
    pub handover_warning: Option<String>,
    // The known reasons for which the host would refuse the plan after it has started.
    pub forecast: Forecast,
    /// The host has not responded in time, so `forecast` and the `cautions` may lack its warnings.
    pub forecast_missing: bool,
}

/// A host's reachability and health, as seen by the leader or reported by the host itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostView {
    pub reachable: bool,
    /// Whether the daemon responds to the leader, even if it has sent no recent sample.
    pub is_connected: bool,
    /// The age of the latest health sample, or `None` if there is none.
    pub age_ms: Option<u64>,
    pub sample: Option<Sample>,
    /// How long the database has been continuously unhealthy.
    pub unhealthy_for_ms: Option<u64>,
    /// Time since the leader last received a sample from the host.
    pub silent_for_ms: Option<u64>,
    /// Whether the database passed the leader's own probe, which runs while the host is
    /// unreachable.
    pub probed: Option<bool>,
    /// Set if the daemon responds with another cluster version, and so sends no samples.
    pub other_version: Option<OtherVersion>,
}

/// How a daemon's cluster version differs from that of the member that served the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OtherVersion {
    Older,
    Newer,
}

impl HostView {
    /// Returns whether the daemon is known to be running, on any cluster version.
    pub(crate) const fn responds(&self) -> bool {
        self.reachable || self.other_version.is_some()
    }
}

impl From<Host> for HostView {
    fn from(host: Host) -> Self {
        let age_ms = host.age().map(|age| age.0);
        let sample = match host.liveness {
            Liveness::Recent { sample, .. } => Some(sample),
            Liveness::Unreachable { .. } | Liveness::Unknown => None,
        };
        Self {
            reachable: sample.is_some(),
            is_connected: host.is_connected,
            age_ms,
            sample: sample.map(Arc::unwrap_or_clone),
            unhealthy_for_ms: host.unhealthy_for.map(|age| age.0),
            silent_for_ms: Some(host.unreachable_for.0),
            probed: host.probe_result,
            other_version: None,
        }
    }
}

/// One member's view of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftStatus {
    pub leader: Option<MemberId>,
    pub term: u64,
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    /// Time since a majority last acknowledged the leader. Known only on the leader.
    pub quorum_ack_age_ms: Option<u64>,
    /// The index of the last log entry that this member applied.
    pub applied: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The error from contacting a voter that has become unreachable.
    pub lost: Option<String>,
    /// Whether this member's store was restored from an older copy or is `diverged`. Either
    /// excludes it from Raft.
    pub outdated: bool,
    /// Whether the members' histories differ.
    pub diverged: bool,
    /// The other members that are excluded because they were restored from older copies.
    pub restored: Vec<NodeName>,
    /// Why the cluster cannot continue without `cluster recover`.
    pub halted: Option<Wait>,
    /// Whether the cluster has removed this member.
    pub removed: bool,
    /// The addresses of removed members that are still running.
    pub removed_hosts: Vec<String>,
}

/// Identifies this member and its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub cluster: String,
    /// The node's name.
    pub node: NodeName,
    pub member: MemberId,
    /// The SHA-256 digest of the cluster's CA certificate. Join tokens include it.
    pub ca_fingerprint: Digest,
    /// The `host:port` at which a joining host reaches this member.
    pub peer: String,
    /// Whether the API listens on a non-loopback address without TLS.
    pub insecure_plaintext: bool,
}
