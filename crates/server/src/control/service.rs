//! What the faces need of the replicated core, wherever a request arrives. No HTTP, no Raft types.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::{
    Consensus, Consistency, HostView, Identity, Order, Preview, Reading,
};
use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName, SnapshotId};
use aegis_updates_core::decision::waiting::Wait;
use aegis_updates_core::journal::record::Record;
use aegis_updates_core::plans::spec::Spec;
use aegis_updates_core::releases::repository::Repository;
use aegis_updates_core::state_machine::commands::Command;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::{Reply, State};
use aegis_updates_core::state_machine::submission::RequestKey;
use aegis_updates_host::binary::fetch::shared::Piece;
use aegis_updates_host::binary::fetch::upload::Upload;
use aegis_updates_host::trust;
use aegis_updates_host::trust::Read;
use aegis_updates_raft::member;
pub use aegis_updates_raft::member::Unavailable;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::watcher::Watcher;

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

/// Where the metadata of a release repository is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Origin,
    /// As it was kept there.
    Log,
    /// Likewise, also where the metadata has ended: only whose it is.
    Roots,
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
