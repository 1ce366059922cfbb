//! What a member knows about itself, the cluster and its hosts. The response types are built from these values.

use std::sync::Arc;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::version;
use aegis_updates_core::fleet::view::{Heard, Host, Sample};
use aegis_updates_core::plans::gates::BlockedGate;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::State;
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

/// A state that can be looked at for as long as one likes.
#[derive(Debug, Clone)]
pub struct Reading {
    pub state: Arc<State>,
    /// Time since this member last heard of a leader; `None` after a linearizable read.
    pub stale_ms: Option<u64>,
}

/// What executing a specification would meet now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Preview {
    /// Nodes in the order in which they would be taken, each list a wave.
    pub waves: Vec<Vec<PreviewNode>>,
    /// The node to which leadership would go before the leader's own is taken.
    pub handoff_to: Option<NodeName>,
    /// Healthy databases that must stay while one is down.
    pub min_available: usize,
    /// About how long all of it takes.
    pub takes_ms: u64,
    /// What a person should know of single nodes before.
    pub cautions: Vec<String>,
    pub blocked: Vec<BlockedGate>,
    /// What creation or execution would answer now.
    pub refused: Option<Refusal>,
    /// What it rests on; an older leader does not say.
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
}

/// A host as its leader heard it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostView {
    pub reachable: bool,
    /// Age of the newest sample; `None` when this leader has none.
    pub age_ms: Option<u64>,
    pub sample: Option<Sample>,
    /// How long every answer of its database has been unhealthy.
    #[serde(default)]
    pub unhealthy_for_ms: Option<u64>,
    /// How long this leader has heard nothing of it.
    #[serde(default)]
    pub silent_for_ms: Option<u64>,
    /// The leader's own look at the database of a silent host.
    pub probed: Option<bool>,
    /// The cluster versions that its daemon supports; `None`: it was not heard, or does not say.
    #[serde(default)]
    pub supports: Option<version::Supported>,
}

impl From<Host> for HostView {
    fn from(host: Host) -> Self {
        let age_ms = host.age().map(|age| age.0);
        let sample = match host.heard {
            Heard::Lately { sample, .. } => Some(sample),
            Heard::Silent { .. } | Heard::Unknown => None,
        };
        Self {
            reachable: sample.is_some(),
            age_ms,
            sample: sample.map(Arc::unwrap_or_clone),
            unhealthy_for_ms: host.unhealthy_for.map(|age| age.0),
            silent_for_ms: Some(host.silent_for.0),
            probed: host.probed,
            supports: None,
        }
    }
}

/// What consensus says now, as this member sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consensus {
    pub leader: Option<MemberId>,
    pub term: u64,
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    /// Only a leader knows it.
    pub quorum_ack_age_ms: Option<u64>,
    pub applied: u64,
    pub changing: bool,
    /// Why a member that this one has lost gave no answer.
    pub lost: Option<String>,
    /// This member's store is an older copy of itself.
    pub outdated: bool,
}

/// Who this member is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub cluster: String,
    pub node: NodeName,
    pub member: MemberId,
    /// SHA-256 of the certificate of the cluster's CA; join tokens carry it.
    pub ca_fingerprint: Digest,
    /// Where a joiner reaches this member: `host:port`.
    pub peer: String,
    /// True while a listener beyond loopback speaks plaintext.
    pub insecure_plaintext: bool,
}
