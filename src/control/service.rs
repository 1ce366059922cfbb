//! The `Service` trait, through which the HTTP API and the probe listener use the cluster, and the
//! types in its signatures.
//!
//! Any member (a daemon in its Raft role) can serve any call. `MemberService` is the
//! implementation. The trait keeps HTTP out of the control plane, and Raft out of the HTTP
//! handlers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_raft::member;
pub use aegis_updates_raft::member::Unavailable;
use clap::ValueEnum;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::watcher::Watcher;
use crate::access::principal::Principal;
use crate::agent::binary::shared::Piece;
use crate::agent::binary::upload::Upload;
use crate::agent::trust::{self, Read};
use crate::base::digest::Digest;
use crate::base::ids::{MemberId, NodeName, SnapshotId};
use crate::base::version;
use crate::decision::waiting::Wait;
use crate::fleet::view::{Heard, Host, Sample};
use crate::journal::record::Record;
use crate::machine::commands::Command;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Reply, State};
use crate::machine::submission::RequestKey;
use crate::plans::gates::BlockedGate;
use crate::plans::spec::Spec;
use crate::releases::repository::Repository;

/// Access to the cluster through the local member. Every call is bounded by the member's timeouts.
pub trait Service: Send + Sync + 'static {
    /// Proposes a client's command. A follower forwards it to the leader, which overwrites the
    /// fields that only it can know, such as whether the host in a `ReleaseSlot` is reachable.
    fn submit(&self, call: Call) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Reads the cluster state at the given consistency level.
    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<Reading, Unavailable>>;

    /// Asks the leader what the cluster is waiting for and what needs an operator, most urgent
    /// first.
    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>>;

    /// Predicts what executing `spec` would do now. Changes nothing.
    fn preview(&self, spec: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>>;

    /// Looks up the digest of the file at `url` in the `SHA256SUMS` file beside it.
    fn published_digest(&self, url: String) -> BoxFuture<'_, Result<Digest, String>>;

    /// Downloads an archive and returns the digest of the database binary in it. Returns `None` if
    /// the download is still running, in which case the caller should retry.
    fn program_in(
        &self,
        url: String,
        archive: Digest,
    ) -> BoxFuture<'_, Result<Option<Digest>, String>>;

    /// Stores an uploaded release on this host, where other members can fetch it. Returns the
    /// digest of its binary.
    fn keep_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, Result<Digest, String>>;

    /// Returns a chunk of a release that this host stores, starting at `offset`.
    fn artifact(&self, _sha256: Digest, _offset: u64) -> BoxFuture<'_, Option<Piece>> {
        Box::pin(std::future::ready(None))
    }

    /// Reads a release repository's metadata and verifies it, starting from this host's own root of
    /// trust.
    fn read_repository(
        &self,
        repository: Repository,
        from: Source,
    ) -> BoxFuture<'_, Result<Read, trust::Error>>;

    /// Returns the leader's view of every host. If there is no leader, asks each host directly.
    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>>;

    /// Returns the last lines of the database log on a member's host.
    fn database_log(
        &self,
        of: MemberId,
        lines: usize,
    ) -> BoxFuture<'_, Result<Vec<String>, String>>;

    /// Returns the local host's latest health sample.
    fn own_host(&self) -> HostView;

    /// Returns the longest time that a client waits for a response while there is no quorum.
    fn answer_within(&self) -> Duration;

    /// Returns this member's Raft status without contacting other members.
    fn consensus(&self) -> Consensus;

    fn identity(&self) -> Identity;

    /// Reads up to `limit` journal records that follow `after` in the given order, from the local
    /// store.
    fn journal(
        &self,
        order: Order,
        after: Option<Place>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, Unavailable>>;

    /// Returns a watcher that wakes when this member applies log entries.
    fn applied(&self) -> Watcher;

    /// Transfers leadership to the node `to`, and waits until it is the leader.
    fn transfer_leader(
        &self,
        actor: Principal,
        reason: Option<String>,
        to: NodeName,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Promotes, demotes or removes a member, and waits for the change to complete.
    fn change_member(
        &self,
        actor: Principal,
        reason: Option<String>,
        node: NodeName,
        act: MembershipAct,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Returns the latest state snapshot whose write fence this member applied, with the state as
    /// of that entry.
    fn fenced(&self) -> Option<Fenced> {
        None
    }

    /// Starts a CA rotation, which then continues automatically. `given` is the new CA's
    /// certificate and key in PEM. If it is `None`, the leader generates a CA.
    fn replace_ca(
        &self,
        actor: Principal,
        reason: Option<String>,
        given: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Sets the address at which this member contacts another, for `cluster moved`. The change is
    /// local. The cluster state is updated once the members can communicate again.
    fn member_is_at(&self, node: &NodeName, peer: &str) -> Result<(), Refusal>;

    fn readiness(&self) -> Readiness;

    /// Returns this host's wall clock in Unix milliseconds.
    fn wall_ms(&self) -> u64;
}

/// A command to propose, with the caller and reason for the journal and an optional idempotency
/// key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub actor: Principal,
    pub reason: Option<String>,
    pub request: Option<RequestKey>,
    pub command: Command,
}

/// A state snapshot's ID, and the cluster state as of the entry that raised its write fence.
pub type Fenced = (SnapshotId, Arc<State>);

/// The position of a journal record: its log index, and its ordinal within that entry.
pub type Place = (u64, u32);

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

/// Where the metadata of a release repository is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Downloaded from the repository.
    Origin,
    /// The copy in the cluster state.
    Log,
    /// The copy in the cluster state, even if it has expired. This verifies only who signed it.
    Roots,
}

/// The result of a read: an immutable copy of the state, which the caller can hold indefinitely.
#[derive(Debug, Clone)]
pub struct Reading {
    pub state: Arc<State>,
    /// Time since this member last knew that the cluster could commit. `None` for a linearizable
    /// read.
    pub stale_ms: Option<u64>,
}

/// Why a write failed: it was rejected, it was not appended, or its outcome is unknown.
pub type WriteError = member::WriteError<Refusal>;

/// A membership change that an operator can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipAct {
    Promote,
    Demote,
    Remove,
}

/// The predicted effect of executing a plan specification now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Preview {
    /// The nodes in update order, grouped into waves.
    pub waves: Vec<Vec<PreviewNode>>,
    /// The node that would take over leadership before the leader's own node is updated.
    pub handoff_to: Option<NodeName>,
    /// The number of databases that must stay healthy while a node is down.
    pub min_available: usize,
    /// The estimated duration of the whole plan.
    pub takes_ms: u64,
    /// Warnings for the operator to read before starting the plan.
    pub cautions: Vec<String>,
    /// The safety checks that would block the first node.
    pub blocked: Vec<BlockedGate>,
    /// The rejection that creating or executing the plan would return now.
    pub refused: Option<Refusal>,
    /// A digest of the state that the preview is based on. `None` if the leader runs an older
    /// release.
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

/// A host's reachability and health, as seen by the leader or reported by the host itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostView {
    pub reachable: bool,
    /// The age of the latest health sample, or `None` if there is none.
    pub age_ms: Option<u64>,
    pub sample: Option<Sample>,
    /// How long the database has been continuously unhealthy.
    #[serde(default)]
    pub unhealthy_for_ms: Option<u64>,
    /// Time since the leader last received a sample from the host.
    #[serde(default)]
    pub silent_for_ms: Option<u64>,
    /// Whether the database passed the leader's own probe, which runs while the host is
    /// unreachable.
    pub probed: Option<bool>,
    /// The cluster versions that the daemon supports. `None` if it is unreachable or does not
    /// report them.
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

/// One member's view of the Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consensus {
    pub leader: Option<MemberId>,
    pub term: u64,
    /// `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: String,
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    /// Time since a majority last acknowledged the leader. Known only on the leader.
    pub quorum_ack_age_ms: Option<u64>,
    pub applied: u64,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The error from contacting a member that has become unreachable.
    pub lost: Option<String>,
    /// Whether this member's store was restored from an older copy, which excludes it from Raft.
    pub outdated: bool,
}

/// Identifies this member and its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub cluster: String,
    pub node: NodeName,
    pub member: MemberId,
    /// The SHA-256 digest of the cluster's CA certificate. Join tokens include it.
    pub ca_fingerprint: Digest,
    /// The `host:port` at which a joining host reaches this member.
    pub peer: String,
    /// Whether the API listens on a non-loopback address without TLS.
    pub insecure_plaintext: bool,
}

/// The inputs to the liveness and readiness probes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Whether this host's database may receive traffic.
    pub database_ready: bool,
    /// Whether the store is open and the Raft member is running.
    pub alive: bool,
    /// Whether the Raft member is running and knows a leader.
    pub member_ready: bool,
}
