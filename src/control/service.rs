//! What the faces need of the replicated core, wherever a request arrives. No HTTP, no Raft types.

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

/// The replicated core as this member reaches it. Every call ends within the member's own timeouts.
pub trait Service: Send + Sync + 'static {
    /// Proposes a client's command; a follower carries it to the leader. What only the leader can
    /// know (`ReleaseSlot::heard`) it fills in itself, whatever the caller wrote.
    fn submit(&self, call: Call) -> BoxFuture<'_, Result<Reply, WriteError>>;

    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<Reading, Unavailable>>;

    /// All that is waited for and all that needs a person, asked of the leader; the most pressing first.
    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>>;

    /// What executing this would meet now. Changes nothing.
    fn preview(&self, spec: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>>;

    /// The digest of the file at this URL by the `SHA256SUMS` beside it, else why there is none.
    fn published_digest(&self, url: String) -> BoxFuture<'_, Result<Digest, String>>;

    /// The digest of the program in an archive, which is fetched for it; else why there is none. `None`: it takes
    /// longer, and who asks again hears more.
    fn program_in(
        &self,
        url: String,
        archive: Digest,
    ) -> BoxFuture<'_, Result<Option<Digest>, String>>;

    /// Keeps what a person sends, for the other members to take the program from here; else why not.
    fn keep_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, Result<Digest, String>>;

    /// What this member has of a program, from `offset` on.
    fn artifact(&self, _sha256: Digest, _offset: u64) -> BoxFuture<'_, Option<Piece>> {
        Box::pin(std::future::ready(None))
    }

    /// What a release repository has, checked by this member's host from its own root on, else why it is not trusted.
    fn read_repository(
        &self,
        repository: Repository,
        from: Source,
    ) -> BoxFuture<'_, Result<Read, trust::Error>>;

    /// What the leader heard of every host. Without a leader each host is asked for its own word.
    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>>;

    /// The last lines of the log of that member's database, else why there are none.
    fn database_log(
        &self,
        of: MemberId,
        lines: usize,
    ) -> BoxFuture<'_, Result<Vec<String>, String>>;

    /// What this member's own host says of itself.
    fn own_host(&self) -> HostView;

    /// How long a client waits at most while no quorum answers.
    fn answer_within(&self) -> Duration;

    /// This member's own view; no message is sent.
    fn consensus(&self) -> Consensus;

    fn identity(&self) -> Identity;

    /// Records that come after this place in that order, from this member's own store.
    fn journal(
        &self,
        order: Order,
        after: Option<Place>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, Unavailable>>;

    /// Wakes as entries are applied by this member.
    fn applied(&self) -> Watcher;

    /// Hands leadership to this node's member and waits until it leads.
    fn transfer_leader(
        &self,
        actor: Principal,
        reason: Option<String>,
        to: NodeName,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// One membership change, from its opening to its end.
    fn change_member(
        &self,
        actor: Principal,
        reason: Option<String>,
        node: NodeName,
        act: MembershipAct,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// The newest snapshot for which this member saw the fence go up, and the state of then.
    fn fenced(&self) -> Option<Fenced> {
        None
    }

    /// Begins to replace the cluster's CA by a new one, or by this certificate and key. The rest follows by itself.
    fn replace_ca(
        &self,
        actor: Principal,
        reason: Option<String>,
        given: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// A person says where another member is reached now, for this member alone; the rest follows once they talk.
    fn member_is_at(&self, node: &NodeName, peer: &str) -> Result<(), Refusal>;

    fn readiness(&self) -> Readiness;

    /// This host's own wall clock.
    fn wall_ms(&self) -> u64;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub actor: Principal,
    pub reason: Option<String>,
    pub request: Option<RequestKey>,
    pub command: Command,
}

/// A snapshot, and the state of which it was taken.
pub type Fenced = (SnapshotId, Arc<State>);

/// A journal record's place: log index, and number within the entry.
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
    Origin,
    /// As it was kept there.
    Log,
    /// Likewise, also where the metadata has ended: only whose it is.
    Roots,
}

/// A state that can be looked at for as long as one likes.
#[derive(Debug, Clone)]
pub struct Reading {
    pub state: Arc<State>,
    /// Time since this member last heard of a leader; `None` after a linearizable read.
    pub stale_ms: Option<u64>,
}

/// Why a write gave no reply: refused, not written, or nobody knows.
pub type WriteError = member::WriteError<Refusal>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipAct {
    Promote,
    Demote,
    Remove,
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

/// The probe listener's whole knowledge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Readiness {
    /// The database of this host may be sent requests.
    pub database_ready: bool,
    /// This daemon serves: its store is open and its member has not stopped.
    pub alive: bool,
    /// This member follows or leads, and has applied what it knows to be committed.
    pub member_ready: bool,
}
