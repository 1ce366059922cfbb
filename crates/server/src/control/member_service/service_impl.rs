//! Implements the `Service` trait, which the HTTP API calls, for `MemberService`. Each call is
//! served locally or forwarded to the leader.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use aegis_updates_api::member::{
    Consistency, HostView, Identity, Order, Preview, RaftStatus, StateRead,
};
use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::limits::ISOLATED_AFTER;
use aegis_updates_core::base::version;
use aegis_updates_core::decision;
use aegis_updates_core::decision::wait_reasons::Wait;
use aegis_updates_core::journal::record::Record;
use aegis_updates_core::plans::spec::Spec;
use aegis_updates_core::releases::repository::Repository;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_host::binary::fetch::peer_fetch::Piece;
use aegis_updates_host::binary::fetch::upload::Upload;
use aegis_updates_host::files::run_blocking;
use aegis_updates_host::trust;
use aegis_updates_host::trust::VerifiedRepository;
use aegis_updates_raft::view::Role;
use futures_util::future::{BoxFuture, join_all};

use super::MemberService;
use crate::control::clock;
use crate::control::peers::client;
use crate::control::peers::wire::{
    self, ExplainResponse, HostsResponse, LeaderResponse, MembershipOperation, MembershipRequest,
    PreviewRequest, RotateCaRequest,
};
use crate::control::replica::millis;
use crate::control::service::{
    FencedState, JournalCursor, MembershipAction, MetadataSource, Readiness, Service, Unavailable,
    WriteError, WriteRequest,
};
use crate::control::watcher::Watcher;

/// Long enough for every host to check the release.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(6);
/// A host that takes longer to report its own status is shown as unreachable.
const HOST_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl MemberService {
    /// On the leader, returns what the cluster is waiting for and what needs an operator.
    pub fn handle_explain(&self) -> ExplainResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let state = self.replica.state();
        let consensus = self.replica.consensus();
        let view = self.replica.evidence().view(&state, &consensus);
        LeaderResponse::Known(decision::attention::explain(&state, &view))
    }

    /// On the leader, returns its view of every host.
    pub fn handle_hosts(&self) -> HostsResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let consensus = self.replica.consensus();
        let state = self.replica.state();
        LeaderResponse::Known(self.replica.evidence().hosts(&state, &consensus))
    }

    async fn read_at(&self, consistency: Consistency) -> Result<StateRead, Unavailable> {
        match consistency {
            Consistency::Linearizable => Ok(StateRead {
                state: self.replica.read().await?,
                stale_ms: None,
            }),
            Consistency::Local => Ok(StateRead {
                state: self.replica.state(),
                stale_ms: Some(millis(self.replica.commit_age())),
            }),
        }
    }

    /// Returns the local host's status. Other members request it when there is no leader.
    pub fn local_status(&self) -> HostView {
        let last_sample = self
            .last_sample
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let newest = last_sample.as_ref();
        HostView {
            reachable: true,
            age_ms: newest.map(|(at, _)| millis(at.elapsed())),
            sample: newest.map(|(_, sample)| sample.clone()),
            supports: Some(version::Supported::OURS),
            ..HostView::default()
        }
    }

    pub async fn local_database_log(&self, lines: usize) -> Result<Vec<String>, String> {
        self.local_host.database_log(lines).await
    }

    async fn collect_hosts(&self) -> BTreeMap<NodeName, HostView> {
        if self.consensus().leader.is_some() {
            let here = || -> BoxFuture<'_, _> { Box::pin(ready(self.handle_hosts())) };
            let within = self.replica.timeouts().read;
            if let Ok(hosts) = self.call_leader(wire::HOSTS, &(), here, within).await {
                return hosts;
            }
        }
        self.ask_every_host().await
    }

    /// Asks each host for its own status, which works without a leader.
    async fn ask_every_host(&self) -> BTreeMap<NodeName, HostView> {
        let state = self.replica.state();
        let peers = self.replica.member().peer_client();
        let me = self.replica.me();
        let pending = state.nodes.values().map(|node| {
            let (name, member, peers) = (node.name.clone(), node.member, &peers);
            async move {
                if member == me {
                    return (name, self.local_status());
                }
                let response =
                    client::request(peers, member, wire::OWN_HOST, &(), HOST_STATUS_TIMEOUT);
                (name, response.await.unwrap_or_default())
            }
        });
        join_all(pending).await.into_iter().collect()
    }
}

impl Service for MemberService {
    fn submit(&self, call: WriteRequest) -> BoxFuture<'_, Result<Reply, WriteError>> {
        Box::pin(async move {
            let written = self.replica.submit(call).await?;
            Ok(written.reply)
        })
    }

    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<StateRead, Unavailable>> {
        Box::pin(self.read_at(consistency))
    }

    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>> {
        let within = self.replica.timeouts().read;
        Box::pin(async move {
            let here = || -> BoxFuture<'_, _> { Box::pin(ready(self.handle_explain())) };
            let pending = self.call_leader(wire::EXPLAIN, &(), here, within).await;
            pending.map_err(to_unavailable)
        })
    }

    fn preview(&self, spec: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>> {
        Box::pin(async move {
            let request = PreviewRequest { spec };
            let here = || -> BoxFuture<'_, _> { Box::pin(self.handle_preview(&request)) };
            let pending = self.call_leader(wire::PREVIEW, &request, here, PREVIEW_TIMEOUT);
            pending.await.map_err(to_unavailable)
        })
    }

    fn published_digest(&self, url: String) -> BoxFuture<'_, Result<Digest, String>> {
        self.local_host
            .published_digest(url, self.replica.origins())
    }

    fn binary_digest_in_archive(
        &self,
        url: String,
        archive: Digest,
    ) -> BoxFuture<'_, Result<Option<Digest>, String>> {
        let origins = self.replica.origins();
        self.local_host
            .binary_digest_in_archive(url, archive, origins)
    }

    fn store_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, Result<Digest, String>> {
        self.local_host.store_artifact(sha256, upload)
    }

    fn read_artifact_chunk(&self, sha256: Digest, offset: u64) -> BoxFuture<'_, Option<Piece>> {
        self.local_host.read_chunk(sha256, offset)
    }

    fn read_repository(
        &self,
        repository: Repository,
        from: MetadataSource,
    ) -> BoxFuture<'_, Result<VerifiedRepository, trust::Error>> {
        let origins = (from == MetadataSource::Origin).then(|| self.replica.origins());
        let wall_ms = match from {
            // At time zero, no metadata has expired.
            MetadataSource::Roots => 0,
            MetadataSource::Origin | MetadataSource::Log => self.replica.state().head.clock.wall_ms,
        };
        self.local_host
            .read_repository(repository, origins, wall_ms)
    }

    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>> {
        Box::pin(self.collect_hosts())
    }

    fn database_log(
        &self,
        of: MemberId,
        lines: usize,
    ) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(async move {
            if of == self.replica.me() {
                return self.local_database_log(lines).await;
            }
            let (peers, within) = (
                self.replica.member().peer_client(),
                self.replica.timeouts().read,
            );
            let pending = client::request(&peers, of, wire::LOG, &lines, within).await;
            pending.map_err(|why| format!("the node's daemon is unreachable: {why}"))?
        })
    }

    fn local_host_view(&self) -> HostView {
        self.local_status()
    }

    fn response_timeout(&self) -> Duration {
        self.replica.timeouts().write
    }

    fn consensus(&self) -> RaftStatus {
        let view = self.replica.consensus();
        // Raft keeps reporting the last leader after contact is lost, so hide it while this member
        // is isolated.
        let has_contact = self.replica.commit_age() < ISOLATED_AFTER.as_duration();
        let ids = |ids: std::collections::BTreeSet<u64>| ids.into_iter().map(MemberId).collect();
        RaftStatus {
            leader: view.leader.filter(|_| has_contact).map(MemberId),
            term: view.term,
            role: role_name(view.role).to_owned(),
            voters: ids(view.voters),
            learners: ids(view.learners),
            quorum_ack_age_ms: view.quorum_ack_age.map(millis),
            applied: view.last_applied.unwrap_or(0),
            changing: view.membership_changing,
            lost: self.replica.member().unreachable_reason(),
            outdated: self.replica.is_outdated(),
        }
    }

    fn identity(&self) -> Identity {
        let issuer = self.key_store.issuer();
        Identity {
            ca_fingerprint: issuer.unwrap_or(self.identity.ca_fingerprint),
            ..self.identity.clone()
        }
    }

    fn journal(
        &self,
        order: Order,
        after: Option<JournalCursor>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, Unavailable>> {
        let replica = self.replica.clone();
        Box::pin(async move {
            let onwards = after.filter(|_| order == Order::Oldest);
            let recent = onwards.and_then(|after| replica.published().recent(after, limit));
            if let Some(recent) = recent {
                return Ok(recent);
            }
            let read = run_blocking(move || replica.journal(order, after, limit)).await;
            let read = read.map(|records| records.into_iter().map(Arc::new).collect());
            read.map_err(|error| {
                tracing::error!(%error, "failed to read the journal");
                Unavailable::ShuttingDown
            })
        })
    }

    fn fenced_state(&self) -> Option<FencedState> {
        self.replica.published().fenced()
    }

    fn watch_applied(&self) -> Watcher {
        Watcher::new(self.replica.published().watch_index())
    }

    fn transfer_leader(
        &self,
        actor: Principal,
        reason: Option<String>,
        to: NodeName,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let act = MembershipOperation::Transfer { to };
        Box::pin(self.change_membership_via_leader(MembershipRequest { actor, reason, act }))
    }

    fn change_member(
        &self,
        actor: Principal,
        reason: Option<String>,
        node: NodeName,
        act: MembershipAction,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let act = MembershipOperation::Change { node, act };
        Box::pin(self.change_membership_via_leader(MembershipRequest { actor, reason, act }))
    }

    fn rotate_ca(
        &self,
        actor: Principal,
        reason: Option<String>,
        given: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let request = RotateCaRequest {
            actor,
            reason,
            given,
        };
        Box::pin(self.rotate_ca_via_leader(request))
    }

    fn set_peer_address(&self, node: &NodeName, peer: &str) -> Result<(), Refusal> {
        let member = self.replica.state().node(node)?.member;
        let peers = self.replica.member().peer_client();
        peers.set_address(member.0, peer);
        Ok(())
    }

    fn readiness(&self) -> Readiness {
        let view = self.replica.consensus();
        Readiness {
            database_ready: self.local_host.database_ready(),
            alive: view.running,
            member_ready: view.running && view.leader.is_some(),
        }
    }

    fn wall_ms(&self) -> u64 {
        clock::wall_ms(&self.replica.clock().now())
    }
}

/// Converts the error of a read-only request. It changes nothing, so a lost response does not leave
/// an unknown outcome.
fn to_unavailable(error: WriteError) -> Unavailable {
    match error {
        WriteError::NotWritten(lost) => lost,
        WriteError::Refused(_) | WriteError::OutcomeUnknown => Unavailable::QuorumLost,
    }
}

const fn role_name(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}
