//! `MemberService` handles requests from API clients, from other members and from the local host
//! agent. It either serves a request locally or forwards it to the leader, and is independent of
//! the transport.
//!
//! This file defines the type, its dependency on the local host, and leader forwarding. Each
//! submodule adds the methods for one feature, such as joining, membership changes, permits,
//! previews or CA rotation.

mod authority;
mod forecast;
mod host_checks;
mod host_reports;
mod join;
mod membership;
mod outside_peers;
mod preview;
mod service_impl;
mod submit;

use std::future::ready;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_api::member::Identity;
use aegis_updates_api::nodes::DatabaseLog;
use aegis_updates_cluster::advice::repository_polls;
use aegis_updates_cluster::snapshots::Signed;
use aegis_updates_cluster::state_machine::commands::UpdateAddresses;
use aegis_updates_host::Piece;
use aegis_updates_host_release::{InspectRequest, TrustError, Upload, VerifiedRepository};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::data::copy::{CopyId, CopyInfo};
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::forecast::{Forecast, HostCaution};
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_raft::pki;
use aegis_updates_raft::view::Role;
use anyhow::anyhow;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use self::authority::KeyStore;
pub use self::authority::Keys;
pub use self::membership::maintain_membership;
use super::notifier;
use super::peers::client::{self, PeerCallError};
use super::peers::wire::{HostCheck, HostCheckRequest, LeaderResponse};
use super::replica::Replica;
use super::service::{Unavailable, WriteError};

/// The delay before retrying a request that no leader accepted.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The operations that a member needs from its host, such as downloads and file access. The daemon
/// provides the implementation.
pub trait LocalHost: Send + Sync + 'static {
    /// Checks whether this host can fetch and install a release, and reports its free disk space.
    /// `origins` is the cluster's allowlist of download URLs.
    fn check_release(
        &self,
        request: HostCheckRequest,
        origins: Vec<String>,
    ) -> BoxFuture<'_, HostCheck>;

    /// Returns warnings about the kinds of data loss that this host's checks cannot detect.
    fn data_cautions(&self) -> BoxFuture<'_, Vec<HostCaution>> {
        Box::pin(ready(Vec::new()))
    }

    /// Returns the known reasons for which this host would refuse a restart.
    fn forecast(&self) -> BoxFuture<'_, Forecast> {
        Box::pin(ready(Forecast::default()))
    }

    /// Returns the addresses from which this host connects to the database at `host:port`.
    fn sources_towards(&self, _database: String) -> BoxFuture<'_, Vec<SocketAddr>> {
        Box::pin(ready(Vec::new()))
    }

    /// Decides about a drain that accepts no loss. Returns `None` while the host's agent does not run.
    fn check_drain(&self) -> BoxFuture<'_, Option<Result<(), Objection>>> {
        Box::pin(ready(Some(Ok(()))))
    }

    /// Returns `Forecast::strands_writes`.
    fn strands_writes(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }

    /// Returns whether the database is known to replicate to no peer.
    fn has_no_peers(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }

    /// Returns the digest of the database's SQL files, if they show all of its writes.
    fn sql_digest(&self) -> BoxFuture<'_, Option<Digest>> {
        Box::pin(ready(None))
    }

    /// Returns whether the database is known to run without a data directory.
    fn is_in_memory(&self) -> BoxFuture<'_, bool> {
        Box::pin(ready(false))
    }

    /// Looks up the digest of the file at `url` in the checksum file beside it.
    fn published_digest(
        &self,
        _url: String,
        _origins: Vec<String>,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        Box::pin(ready(Err(anyhow!("this host does not support downloads"))))
    }

    /// Returns the digest of the binary inside the archive at `url`. See
    /// `ArtifactService::binary_digest_in_archive`.
    fn binary_digest_in_archive(
        &self,
        request: InspectRequest,
        _origins: Vec<String>,
    ) -> BoxFuture<'_, anyhow::Result<Option<Digest>>> {
        Box::pin(ready(Ok(Some(request.digest))))
    }

    /// Stores an upload if it matches the digest, and returns the digest of its binary.
    fn store_artifact(
        &self,
        _sha256: Digest,
        _upload: Upload,
    ) -> BoxFuture<'_, anyhow::Result<Digest>> {
        Box::pin(ready(Err(anyhow!("this host does not support uploads"))))
    }

    /// Reads a release repository's metadata and verifies it against this host's root of trust. If
    /// `origins` is `None`, uses the copy in the cluster state.
    fn read_repository(
        &self,
        _repository: Repository,
        _origins: Option<Vec<String>>,
        _wall_ms: u64,
    ) -> BoxFuture<'_, Result<VerifiedRepository, TrustError>> {
        Box::pin(ready(Err(TrustError::Unreadable(
            "this host does not support downloads".to_owned(),
        ))))
    }

    /// Returns a chunk of a release that this host stores, starting at `offset`.
    fn read_chunk(&self, _sha256: Digest, _offset: u64) -> BoxFuture<'_, Option<Piece>> {
        Box::pin(ready(None))
    }

    /// Returns the last lines of the database's log, and the output of recent failures.
    fn database_log(&self, _lines: usize) -> BoxFuture<'_, anyhow::Result<DatabaseLog>> {
        Box::pin(ready(Err(anyhow!("this host has no database log"))))
    }

    /// Lists the copies of the database's data directory.
    fn copies(&self) -> BoxFuture<'_, anyhow::Result<Vec<CopyInfo>>> {
        Box::pin(ready(Err(anyhow!("this host keeps no copies"))))
    }

    /// Deletes a copy of the database's data directory.
    fn delete_copy(&self, _copy: CopyId) -> BoxFuture<'_, anyhow::Result<()>> {
        Box::pin(ready(Err(anyhow!("this host keeps no copies"))))
    }

    /// Whether this host's database may receive traffic.
    fn database_ready(&self) -> bool;

    /// Returns this host's configured addresses, or `None` to keep those in the cluster state.
    fn addresses(&self) -> Option<UpdateAddresses> {
        None
    }

    /// Durably writes the keys to files that only the daemon's user can read. Blocking.
    fn save_keys(&self, _keys: &Keys) -> Result<(), pki::Error> {
        Ok(())
    }
}

/// The local member's request handler. Implements the traits in `control::service`.
pub struct MemberService {
    replica: Replica,
    identity: Identity,
    key_store: KeyStore,
    local_host: Arc<dyn LocalHost>,
    /// The local host's latest health sample, and when it was taken.
    last_sample: Mutex<Option<(Instant, Sample)>>,
    forecasts: forecast::Caches,
    /// Serializes the membership changes that this member makes.
    membership_lock: tokio::sync::Mutex<()>,
    /// Serializes changes to this host's certificates and keys.
    keys_lock: tokio::sync::Mutex<()>,
    notification_failures: notifier::Failures,
    /// This leader's failed polls of the release repository, since the last successful one.
    pub(super) poll_failures: Mutex<Option<repository_polls::Failures>>,
}

impl MemberService {
    pub fn new(
        replica: Replica,
        identity: Identity,
        keys: Keys,
        local_host: Arc<dyn LocalHost>,
    ) -> Self {
        Self {
            replica,
            identity,
            key_store: KeyStore::new(keys),
            local_host,
            last_sample: Mutex::new(None),
            forecasts: forecast::Caches::default(),
            membership_lock: tokio::sync::Mutex::new(()),
            keys_lock: tokio::sync::Mutex::new(()),
            notification_failures: notifier::Failures::default(),
            poll_failures: Mutex::new(None),
        }
    }

    pub(crate) const fn notification_failures(&self) -> &notifier::Failures {
        &self.notification_failures
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(crate) async fn read_chunk(&self, sha256: Digest, offset: u64) -> Option<Piece> {
        if !self.policy_allows_sharing() {
            return None;
        }
        self.local_host.read_chunk(sha256, offset).await
    }

    /// Returns whether the cluster allows sharing releases. The local host can still refuse.
    fn policy_allows_sharing(&self) -> bool {
        self.replica.state().head.distribution.sharing.enabled
    }

    /// Signs `statement` with this member's private key.
    pub(crate) fn sign(&self, statement: &str) -> Option<Signed> {
        let signed = self.key_store.keys().credentials.sign(statement.as_bytes());
        let signed = signed
            .inspect_err(|error| tracing::error!(%error, "failed to sign with the member key"));
        signed.ok().map(|(key, signature)| Signed {
            key: key.into(),
            signature: signature.into(),
        })
    }

    /// Whether this member is the leader and has committed the entry that opens its term.
    fn is_leader(&self) -> bool {
        self.replica.opened_term().is_some()
    }

    /// Completes once this member has seen no quorum for a full write timeout. Long operations race
    /// against it, so that they fail promptly without a quorum, however long their own timeout is.
    async fn wait_for_quorum_loss(&self) {
        let limit = self.replica.timeouts().write;
        let mut remaining = limit;
        while !remaining.is_zero() {
            sleep(remaining).await;
            remaining = limit.saturating_sub(self.quorum_age());
        }
    }

    /// Returns the time since the last evidence of a quorum: a majority's acknowledgement on the
    /// leader, or contact from the leader on other members.
    fn quorum_age(&self) -> Duration {
        let view = self.replica.consensus();
        let age = match view.role {
            Role::Leader => view.quorum_ack_age,
            _ => self.replica.member().leader_contact_age(),
        };
        age.unwrap_or(Duration::MAX)
    }

    /// Sends a request to the leader, or calls `handle_locally` if this member is the leader.
    ///
    /// Retries only while it is certain that no leader acted on the request. Gives up after
    /// `within`, or earlier if the quorum is lost.
    async fn call_leader<'a, A, T, F>(
        &'a self,
        path: &'static str,
        request: &'a A,
        handle_locally: F,
        within: Duration,
    ) -> Result<T, WriteError>
    where
        A: Serialize + Sync,
        T: DeserializeOwned + Send,
        F: Fn() -> BoxFuture<'a, LeaderResponse<T>> + Send,
    {
        let deadline = Instant::now() + within;
        let mut quorum_lost = pin!(self.wait_for_quorum_loss());
        loop {
            let view = self.replica.consensus();
            if !view.running {
                return Err(Unavailable::ShuttingDown.into());
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            let call = async {
                match view.leader {
                    Some(leader) if leader == view.id => Ok(handle_locally().await),
                    Some(leader) => {
                        let peers = self.replica.member().peer_client();
                        client::request(&peers, MemberId(leader), path, request, remaining).await
                    }
                    None => Ok(LeaderResponse::NotLeader),
                }
            };
            let response = tokio::select! {
                response = call => response,
                () = &mut quorum_lost => return Err(WriteError::OutcomeUnknown),
            };
            match response {
                Ok(LeaderResponse::Known(value)) => return Ok(value),
                Err(PeerCallError::OutcomeUnknown(_)) => return Err(WriteError::OutcomeUnknown),
                Ok(LeaderResponse::NotLeader) | Err(PeerCallError::NotProcessed(_)) => {}
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(Unavailable::NoLeader.into());
            }
            tokio::select! {
                () = sleep(RETRY_DELAY) => {}
                () = &mut quorum_lost => return Err(Unavailable::NoLeader.into()),
            }
        }
    }
}
