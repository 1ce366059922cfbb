//! Implements the `Service` trait, which the HTTP API calls, for `MemberService`. Each call is
//! served locally or forwarded to the leader.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use aegis_updates_api::member::{
    Consensus, Consistency, HostView, Identity, Order, Preview, Reading,
};
use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::limits::ISOLATED_AFTER;
use aegis_updates_core::base::version;
use aegis_updates_core::decision;
use aegis_updates_core::decision::waiting::Wait;
use aegis_updates_core::journal::record::Record;
use aegis_updates_core::plans::spec::Spec;
use aegis_updates_core::releases::repository::Repository;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_host::binary::fetch::shared::Piece;
use aegis_updates_host::binary::fetch::upload::Upload;
use aegis_updates_host::files::off_runtime;
use aegis_updates_host::trust;
use aegis_updates_host::trust::Read;
use aegis_updates_raft::view::Role;
use futures_util::future::{BoxFuture, join_all};

use super::MemberService;
use crate::control::clock;
use crate::control::peers::client;
use crate::control::peers::wire::{
    self, Answer, ExplainAnswer, HostsAnswer, PreviewAsk, ReplaceAsk, Steer, SteerAsk,
};
use crate::control::replica::millis;
use crate::control::service::{
    Call, Fenced, MembershipAct, Place, Readiness, Service, Source, Unavailable, WriteError,
};
use crate::control::watcher::Watcher;

/// Long enough for every host to check the release.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(6);
/// A host that takes longer to report its own status is shown as unreachable.
const OWN_WORD_TIMEOUT: Duration = Duration::from_secs(1);

impl MemberService {
    /// On the leader, returns what the cluster is waiting for and what needs an operator.
    pub fn explained(&self) -> ExplainAnswer {
        if !self.leads() {
            return Answer::NotLeader;
        }
        let state = self.replica.state();
        let consensus = self.replica.consensus();
        let view = self.replica.evidence().view(&state, &consensus);
        Answer::Known(decision::attention::explain(&state, &view))
    }

    /// On the leader, returns its view of every host.
    pub fn heard_hosts(&self) -> HostsAnswer {
        if !self.leads() {
            return Answer::NotLeader;
        }
        let consensus = self.replica.consensus();
        let state = self.replica.state();
        Answer::Known(self.replica.evidence().hosts(&state, &consensus))
    }

    async fn read_at(&self, consistency: Consistency) -> Result<Reading, Unavailable> {
        match consistency {
            Consistency::Linearizable => Ok(Reading {
                state: self.replica.read().await?,
                stale_ms: None,
            }),
            Consistency::Local => Ok(Reading {
                state: self.replica.state(),
                stale_ms: Some(millis(self.replica.commit_age())),
            }),
        }
    }

    /// Returns the local host's status. Other members request it when there is no leader.
    pub fn own_word(&self) -> HostView {
        let said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = said.as_ref();
        HostView {
            reachable: true,
            age_ms: newest.map(|(at, _)| millis(at.elapsed())),
            sample: newest.map(|(_, sample)| sample.clone()),
            supports: Some(version::Supported::OURS),
            ..HostView::default()
        }
    }

    pub async fn own_log(&self, lines: usize) -> Result<Vec<String>, String> {
        self.local_host.database_log(lines).await
    }

    async fn hosts_anywhere(&self) -> BTreeMap<NodeName, HostView> {
        if self.consensus().leader.is_some() {
            let here = || -> BoxFuture<'_, _> { Box::pin(ready(self.heard_hosts())) };
            let within = self.replica.timeouts().read;
            if let Ok(heard) = self.ask_leader(wire::HOSTS, &(), here, within).await {
                return heard;
            }
        }
        self.ask_every_host().await
    }

    /// Asks each host for its own status, which works without a leader.
    async fn ask_every_host(&self) -> BTreeMap<NodeName, HostView> {
        let state = self.replica.state();
        let peers = self.replica.member().peer_client();
        let me = self.replica.me();
        let asked = state.nodes.values().map(|node| {
            let (name, member, peers) = (node.name.clone(), node.member, &peers);
            async move {
                if member == me {
                    return (name, self.own_word());
                }
                let told = client::ask(peers, member, wire::OWN_HOST, &(), OWN_WORD_TIMEOUT);
                (name, told.await.unwrap_or_default())
            }
        });
        join_all(asked).await.into_iter().collect()
    }
}

impl Service for MemberService {
    fn submit(&self, call: Call) -> BoxFuture<'_, Result<Reply, WriteError>> {
        Box::pin(async move {
            let written = self.replica.submit(call).await?;
            Ok(written.reply)
        })
    }

    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<Reading, Unavailable>> {
        Box::pin(self.read_at(consistency))
    }

    fn explain(&self) -> BoxFuture<'_, Result<Vec<Wait>, Unavailable>> {
        let within = self.replica.timeouts().read;
        Box::pin(async move {
            let here = || -> BoxFuture<'_, _> { Box::pin(ready(self.explained())) };
            let asked = self.ask_leader(wire::EXPLAIN, &(), here, within).await;
            asked.map_err(unanswered)
        })
    }

    fn preview(&self, spec: Spec) -> BoxFuture<'_, Result<Preview, Unavailable>> {
        Box::pin(async move {
            let ask = PreviewAsk { spec };
            let here = || -> BoxFuture<'_, _> { Box::pin(self.previewed(&ask)) };
            let asked = self.ask_leader(wire::PREVIEW, &ask, here, PREVIEW_TIMEOUT);
            asked.await.map_err(unanswered)
        })
    }

    fn published_digest(&self, url: String) -> BoxFuture<'_, Result<Digest, String>> {
        self.local_host
            .published_digest(url, self.replica.origins())
    }

    fn program_in(
        &self,
        url: String,
        archive: Digest,
    ) -> BoxFuture<'_, Result<Option<Digest>, String>> {
        let origins = self.replica.origins();
        self.local_host.program_in(url, archive, origins)
    }

    fn keep_artifact(
        &self,
        sha256: Digest,
        upload: Upload,
    ) -> BoxFuture<'_, Result<Digest, String>> {
        self.local_host.keep_artifact(sha256, upload)
    }

    fn artifact(&self, sha256: Digest, offset: u64) -> BoxFuture<'_, Option<Piece>> {
        self.local_host.piece(sha256, offset)
    }

    fn read_repository(
        &self,
        repository: Repository,
        from: Source,
    ) -> BoxFuture<'_, Result<Read, trust::Error>> {
        let origins = (from == Source::Origin).then(|| self.replica.origins());
        let wall_ms = match from {
            // At time zero, no metadata has expired.
            Source::Roots => 0,
            Source::Origin | Source::Log => self.replica.state().head.clock.wall_ms,
        };
        self.local_host
            .read_repository(repository, origins, wall_ms)
    }

    fn hosts(&self) -> BoxFuture<'_, BTreeMap<NodeName, HostView>> {
        Box::pin(self.hosts_anywhere())
    }

    fn database_log(
        &self,
        of: MemberId,
        lines: usize,
    ) -> BoxFuture<'_, Result<Vec<String>, String>> {
        Box::pin(async move {
            if of == self.replica.me() {
                return self.own_log(lines).await;
            }
            let (peers, within) = (
                self.replica.member().peer_client(),
                self.replica.timeouts().read,
            );
            let asked = client::ask(&peers, of, wire::LOG, &lines, within).await;
            asked.map_err(|why| format!("the node's daemon is unreachable: {why}"))?
        })
    }

    fn own_host(&self) -> HostView {
        self.own_word()
    }

    fn answer_within(&self) -> Duration {
        self.replica.timeouts().write
    }

    fn consensus(&self) -> Consensus {
        let view = self.replica.consensus();
        // Raft keeps reporting the last leader after contact is lost, so hide it while this member
        // is isolated.
        let leads = self.replica.commit_age() < ISOLATED_AFTER.as_duration();
        let ids = |ids: std::collections::BTreeSet<u64>| ids.into_iter().map(MemberId).collect();
        Consensus {
            leader: view.leader.filter(|_| leads).map(MemberId),
            term: view.term,
            role: role_name(view.role).to_owned(),
            voters: ids(view.voters),
            learners: ids(view.learners),
            quorum_ack_age_ms: view.quorum_ack_age.map(millis),
            applied: view.last_applied.unwrap_or(0),
            changing: view.membership_changing,
            lost: self.replica.member().lost(),
            outdated: self.replica.is_outdated(),
        }
    }

    fn identity(&self) -> Identity {
        let shown = self.held.issuer();
        Identity {
            ca_fingerprint: shown.unwrap_or(self.identity.ca_fingerprint),
            ..self.identity.clone()
        }
    }

    fn journal(
        &self,
        order: Order,
        after: Option<Place>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, Unavailable>> {
        let replica = self.replica.clone();
        Box::pin(async move {
            let onwards = after.filter(|_| order == Order::Oldest);
            let recent = onwards.and_then(|after| replica.published().recent(after, limit));
            if let Some(recent) = recent {
                return Ok(recent);
            }
            let read = off_runtime(move || replica.journal(order, after, limit)).await;
            let read = read.map(|records| records.into_iter().map(Arc::new).collect());
            read.map_err(|error| {
                tracing::error!(%error, "failed to read the journal");
                Unavailable::ShuttingDown
            })
        })
    }

    fn fenced(&self) -> Option<Fenced> {
        self.replica.published().fenced()
    }

    fn applied(&self) -> Watcher {
        Watcher::new(self.replica.published().watch_index())
    }

    fn transfer_leader(
        &self,
        actor: Principal,
        reason: Option<String>,
        to: NodeName,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let act = Steer::Transfer { to };
        Box::pin(self.steer_anywhere(SteerAsk { actor, reason, act }))
    }

    fn change_member(
        &self,
        actor: Principal,
        reason: Option<String>,
        node: NodeName,
        act: MembershipAct,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let act = Steer::Change { node, act };
        Box::pin(self.steer_anywhere(SteerAsk { actor, reason, act }))
    }

    fn replace_ca(
        &self,
        actor: Principal,
        reason: Option<String>,
        given: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let ask = ReplaceAsk {
            actor,
            reason,
            given,
        };
        Box::pin(self.replace_anywhere(ask))
    }

    fn member_is_at(&self, node: &NodeName, peer: &str) -> Result<(), Refusal> {
        let member = self.replica.state().node(node)?.member;
        let peers = self.replica.member().peer_client();
        peers.learn(member.0, peer);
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
fn unanswered(error: WriteError) -> Unavailable {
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
