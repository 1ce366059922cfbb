//! The traits through which the HTTP API and the probe listener use the cluster, and the types in
//! their signatures.
//!
//! Each trait covers one concern, and `Service` combines them. They keep HTTP out of the control
//! plane, and Raft out of the HTTP handlers. `MemberService` implements all of them. Any member can
//! serve any call, and every call is bounded by the member's timeouts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::{
    Consistency, HostView, Identity, Order, Preview, RaftStatus, StateRead,
};
use aegis_updates_api::nodes::DatabaseLog;
use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::RequestKey;
use aegis_updates_host::Piece;
use aegis_updates_host_release::{InspectRequest, TrustError, Upload, VerifiedRepository};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, SnapshotId};
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_raft::member;
pub(crate) use aegis_updates_raft::member::Unavailable;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::watcher::Watcher;

/// Why a member could not read its journal. The kind is `NotConnected` if it has shut down.
#[derive(Debug, thiserror::Error)]
#[error("this member failed to read its journal: {0}")]
pub struct JournalError(pub std::io::Error);

/// Everything that the HTTP API needs from the local member, as one trait object. It is implemented
/// automatically for any type that implements the individual traits.
pub trait Service:
    StateService
    + StatusService
    + MembershipService
    + PlanningService
    + HostService
    + ArtifactService
    + RepositoryService
    + Send
    + Sync
    + 'static
{
}

impl<T> Service for T where
    T: StateService
        + StatusService
        + MembershipService
        + PlanningService
        + HostService
        + ArtifactService
        + RepositoryService
        + Send
        + Sync
        + 'static
{
}

/// Reads and writes the replicated cluster state, and reads its journal.
pub trait StateService {
    /// Proposes a client's command. A follower forwards it to the leader, which overwrites the
    /// fields that only it can know, such as whether the host in a `ReleaseSlot` is reachable.
    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Reads the cluster state at the given consistency level.
    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<StateRead, Unavailable>>;

    /// Returns the longest time that a client waits for a response while there is no quorum.
    fn response_timeout(&self) -> Duration;

    /// Reads up to `limit` journal records that follow `after` in the given order, from the local
    /// store.
    fn journal(
        &self,
        order: Order,
        after: Option<JournalCursor>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, JournalError>>;

    /// Returns a watcher that wakes when this member applies log entries.
    fn watch_applied(&self) -> Watcher;

    /// Returns the most recent state snapshot that this member saw start, with the cluster state at
    /// that log entry. A state snapshot is a signed digest of the operator-managed state, which is
    /// frozen ("fenced") while it is taken.
    fn captured_state(&self) -> Option<CapturedState> {
        None
    }
}

/// Reports the status of the local member. No call contacts another member, so all of them work
/// without a quorum.
pub trait StatusService {
    /// Returns this member's Raft status without contacting other members.
    fn consensus(&self) -> RaftStatus;

    /// Returns this member's cluster, node name, address and CA fingerprint.
    fn identity(&self) -> Identity;

    /// Returns when the certificates that this member uses expire.
    fn certificate_expiries(&self) -> super::certificate_expiry::Expiries {
        super::certificate_expiry::Expiries::default()
    }

    /// Returns the inputs to the liveness and readiness probes.
    fn readiness(&self) -> Readiness;

    /// Returns the notification receivers to which this member's deliveries are failing.
    fn failed_receivers(&self) -> Vec<&'static str> {
        Vec::new()
    }

    /// Returns this host's wall clock in Unix milliseconds.
    fn wall_ms(&self) -> u64;
}

/// Changes the Raft group: its leader, its members, their addresses and their CA.
pub trait MembershipService {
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
        action: MembershipAction,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Fails if the leader would refuse to remove `node` after promoting `promoted`. Changes nothing.
    fn check_removal(
        &self,
        actor: Principal,
        node: NodeName,
        promoted: Option<NodeName>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Starts replacing the cluster's certificate authority (CA), which then continues
    /// automatically. `imported_ca` is the new CA's certificate and key in PEM. If it is `None`,
    /// the leader generates a CA.
    fn rotate_ca(
        &self,
        actor: Principal,
        reason: Option<String>,
        given: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>>;

    /// Sets the address at which this member contacts another, for `cluster moved`. The change is
    /// local. The cluster state is updated once the members can communicate again.
    fn set_peer_address(&self, node: &NodeName, peer: &str) -> Result<(), Refusal>;
}

/// Asks the leader about active and proposed plans. The leader responds because only it has the
/// health samples of every host.
pub trait PlanningService {
    /// Asks the leader what the cluster is waiting for and what needs an operator, most urgent
    /// first.
    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>>;

    /// Predicts what executing `spec` would do now. Changes nothing.
    fn preview(&self, spec: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>>;
}

/// Reports the health of the hosts, reads their database logs and manages their data-directory
/// copies.
pub trait HostService {
    /// Returns the leader's view of every host. If there is no leader, asks each host directly.
    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>>;

    /// Returns the last lines of the database log on a member's host.
    fn database_log(
        &self,
        member: MemberId,
        lines: usize,
    ) -> BoxFuture<'_, anyhow::Result<DatabaseLog>>;

    /// Lists the data-directory copies on a member's host.
    fn copies(&self, member: MemberId) -> BoxFuture<'_, anyhow::Result<Vec<CopyInfo>>>;

    /// Deletes a data-directory copy on a member's host.
    fn delete_copy(&self, member: MemberId, copy: CopyId) -> BoxFuture<'_, anyhow::Result<()>>;

    /// Returns the local host's latest health sample.
    fn local_host_view(&self) -> HostView;
}

/// Resolves the digests of release files, and stores and serves those files on the local host.
pub trait ArtifactService {
    /// Looks up the digest of the file at `url` in the checksum file beside it.
    fn published_digest(&self, url: String) -> BoxFuture<'_, anyhow::Result<Digest>>;

    /// Downloads an archive and returns the digest of the database binary in it. Returns `None` if
    /// the download is still running, in which case the caller should retry.
    fn binary_digest_in_archive(
        &self,
        request: InspectRequest,
    ) -> BoxFuture<'_, anyhow::Result<Option<Digest>>>;

    /// Stores an uploaded release on this host, where other members can fetch it. Returns the
    /// digest of its binary.
    fn store_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, anyhow::Result<Digest>>;

    /// Returns a chunk of a release that this host stores, starting at `offset`.
    fn read_artifact_chunk(&self, _sha256: Digest, _offset: u64) -> BoxFuture<'_, Option<Piece>> {
        Box::pin(std::future::ready(None))
    }
}

/// Verifies the metadata of signed release repositories, which follow The Update Framework (TUF).
pub trait RepositoryService {
    /// Reads a release repository's metadata and verifies it, starting from this host's own root of
    /// trust.
    fn read_repository(
        &self,
        repository: Repository,
        from: MetadataSource,
    ) -> BoxFuture<'_, Result<VerifiedRepository, TrustError>>;
}

/// A command to propose, with the caller and reason for the journal and an optional idempotency
/// key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRequest {
    pub actor: Principal,
    pub reason: Option<String>,
    pub request: Option<RequestKey>,
    pub command: Command,
}

/// A state snapshot's ID, and the cluster state as of the log entry that started the snapshot.
pub(crate) type CapturedState = (SnapshotId, Arc<State>);

/// The position of a journal record: its log index, and its ordinal within that entry.
pub type JournalCursor = (u64, u32);

/// Where the metadata of a release repository is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetadataSource {
    /// Downloaded from the repository.
    Origin,
    /// The copy in the cluster state.
    Log,
    /// The copy in the cluster state, even if it has expired. This verifies only who signed it.
    Roots,
}

/// Why a write failed: it was rejected, it was not appended, or its outcome is unknown.
pub type WriteError = member::WriteError<Refusal>;

/// A membership change that an operator can request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MembershipAction {
    Promote,
    Demote,
    Remove,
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
