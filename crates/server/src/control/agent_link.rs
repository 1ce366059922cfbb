//! Connects the host agent, which manages the local database, to the Raft member in the same
//! daemon, by implementing `ClusterLink`.
//!
//! The agent reads its node's intent through it, and fetches releases from other members. It also
//! sends the leader reports, health samples and requests for permits.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::decision::handover;
use aegis_updates_cluster::state_machine::commands::release::roll_newest;
use aegis_updates_cluster::state_machine::{restart, wall_clock};
use aegis_updates_host::{ClusterLink, Piece, ProposalError, tree_parent};
use aegis_updates_host_database::Peer;
use aegis_updates_model::base::address::host_and_port;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::fleet::handover::HandoverFacts;
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::forecast::Forecast;
use aegis_updates_model::plans::balancer_waits::{self, BalancerWait};
use aegis_updates_model::plans::spec::{DrainExpiry, Release};
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_node::claim::Claim;
use aegis_updates_node::data::replication::ActivePlan;
use aegis_updates_node::host_machine::AppliedState;
use anyhow::Context as _;
use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::member_service::MemberService;
use super::peers::client;
use super::peers::wire::{ChunkRequest, FORECAST, NO_PEERS, PermitRequest, SOURCES, SQL_DIGEST};
use super::service::{StatusService as _, WriteError};

const SOURCES_TIMEOUT: Duration = Duration::from_millis(1_500);
const SQL_DIGEST_TIMEOUT: Duration = Duration::from_secs(5);
const FORECAST_TIMEOUT: Duration = Duration::from_secs(3);

/// Connects the agent of `node` to the member in the same daemon.
pub struct AgentLink {
    pub member_service: Arc<MemberService>,
    pub node: NodeName,
}

impl ClusterLink for AgentLink {
    fn applied(&self) -> Option<AppliedState> {
        let replica = self.member_service.replica();
        let state = replica.state();
        // A host that has rejoined replays the record of its former membership, under the same name.
        let node = state.nodes.get(&self.node);
        let node = node.filter(|node| node.member.0 == replica.member().id())?;
        let intent = node.intent.as_ref();
        let plan = intent.and_then(|intent| state.plans.get(&intent.plan));
        // `run_ms` is the replicated clock, which advances only while the cluster has a quorum. An
        // isolated host therefore uses its own wall clock to decide whether a drain has expired.
        let has_expired = |expiry: DrainExpiry| {
            if self.contact_age() < ISOLATED_AFTER.as_duration() {
                expiry.run_ms <= state.run_ms()
            } else {
                expiry.wall_ms <= self.member_service.wall_ms()
            }
        };
        let expiry = plan.and_then(|plan| plan.drain_expiry);
        Some(AppliedState::for_node(
            node,
            plan,
            expiry.is_some_and(has_expired),
            state.nodes.values(),
        ))
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.member_service.replica().published().watch_index()
    }

    fn term(&self) -> u64 {
        self.member_service.replica().state().head.term.number
    }

    fn node(&self) -> Option<&NodeName> {
        Some(&self.node)
    }

    fn active_plan(&self) -> Option<ActivePlan> {
        let state = self.member_service.replica().state();
        ActivePlan::of(state.active_plan_of(&self.node)?, &self.node)
    }

    fn claim(&self) -> Claim {
        let state = self.member_service.replica().state();
        let plan = state.active_plan_of(&self.node);
        plan.map(Claim::of_plan).unwrap_or_default()
    }

    fn optional_waits(&self) -> BTreeSet<BalancerWait> {
        let state = self.member_service.replica().state();
        let plan = state.active_plan_of(&self.node);
        plan.map(balancer_waits::optional).unwrap_or_default()
    }

    fn will_apply_drift(&self) -> bool {
        let state = self.member_service.replica().state();
        let plan = state.active_plan_of(&self.node);
        plan.is_some_and(|plan| plan.will_apply_drift(&self.node))
    }

    fn sources_of(&self, peer: &Peer, aliases: BTreeSet<IpAddr>) -> BoxFuture<'_, Vec<SocketAddr>> {
        let (replica, name) = (self.member_service.replica(), peer.name.parse::<NodeName>());
        let member = name
            .ok()
            .and_then(|name| Some(replica.state().nodes.get(&name)?.member));
        Box::pin(async move {
            let Some(member) = member else {
                return Vec::new();
            };
            let peers = replica.member().peer_client();
            client::request(&peers, member, SOURCES, &aliases, SOURCES_TIMEOUT)
                .await
                .unwrap_or_default()
        })
    }

    fn others_have_no_peers(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let replica = self.member_service.replica();
            let (state, peers) = (replica.state(), replica.member().peer_client());
            let mut requests = Vec::new();
            for node in state.nodes.values().filter(|node| node.name != self.node) {
                let request = client::request::<(), bool>(
                    &peers,
                    node.member,
                    NO_PEERS,
                    &(),
                    SOURCES_TIMEOUT,
                );
                requests.push(request);
            }
            let responses = futures_util::future::join_all(requests).await;
            !responses.is_empty() && responses.iter().all(|it| matches!(it, Ok(true)))
        })
    }

    fn is_in_memory(&self, peer: &Peer) -> BoxFuture<'_, Option<bool>> {
        let (replica, name) = (self.member_service.replica(), peer.name.parse::<NodeName>());
        let member = name
            .ok()
            .and_then(|name| Some(replica.state().nodes.get(&name)?.member));
        Box::pin(async move {
            let (member, peers) = (member?, replica.member().peer_client());
            let request = client::request::<(), Option<Forecast>>(
                &peers,
                member,
                FORECAST,
                &(),
                FORECAST_TIMEOUT,
            );
            let forecast = request.await.ok().flatten()?;
            Some(!forecast.erases.is_empty())
        })
    }

    fn sql_digest_of(&self, peer: &Peer) -> BoxFuture<'_, Option<Digest>> {
        let replica = self.member_service.replica();
        let name = peer.name.parse::<NodeName>().ok();
        let member = name.and_then(|name| Some(replica.state().nodes.get(&name)?.member));
        Box::pin(async move {
            let peers = replica.member().peer_client();
            let request = client::request::<(), Option<Digest>>(
                &peers,
                member?,
                SQL_DIGEST,
                &(),
                SQL_DIGEST_TIMEOUT,
            );
            request.await.ok()?
        })
    }

    fn marked_down_databases(&self) -> Vec<String> {
        let state = self.member_service.replica().state();
        let down = state.nodes.values().filter(|it| it.marked_down.is_some());
        down.map(|node| host_and_port(&node.address).to_owned())
            .collect()
    }

    fn peers(&self) -> Vec<Peer> {
        let state = self.member_service.replica().state();
        let others = state.nodes.values().filter(|node| node.name != self.node);
        others
            .map(|node| Peer {
                name: node.name.to_string(),
                address: host_and_port(&node.address).to_owned(),
            })
            .collect()
    }

    fn handover_facts(&self) -> HandoverFacts {
        let state = self.member_service.replica().state();
        let node = state.nodes.get(&self.node);
        node.map(|node| handover::facts(&state, node))
            .unwrap_or_default()
    }

    fn is_quarantined(&self, binary: Digest) -> bool {
        let state = self.member_service.replica().state();
        state.quarantine.contains_key(&binary)
    }

    fn version_of(&self, binary: Digest) -> Option<String> {
        restart::version_of(&self.member_service.replica().state(), binary)
    }

    fn origins(&self) -> Vec<String> {
        self.member_service.replica().origins()
    }

    fn repository(&self) -> (Option<Repository>, u64) {
        let state = self.member_service.replica().state();
        // The table holds at most one repository, so its key is `()`.
        let repository = state.repositories.get(&()).cloned();
        let wall_ms = wall_clock::metadata_time_ms(&state, state.head.clock.wall_ms);
        (repository, wall_ms)
    }

    fn upcoming_release(&self) -> Option<Release> {
        let state = self.member_service.replica().state();
        roll_newest::release_to_prefetch(&state).cloned()
    }

    fn choose_source_peer(&self, excluded: &[NodeName]) -> Option<NodeName> {
        let state = self.member_service.replica().state();
        let intent = state.nodes.get(&self.node)?.intent.as_ref();
        let plan = intent.and_then(|intent| state.plans.get(&intent.plan));
        // Releases spread along a tree of the active plan's nodes, or of all nodes if there is no
        // such plan. Each node downloads from its parent.
        let mut nodes: Vec<&NodeName> = match plan.filter(|plan| plan.status.is_active()) {
            Some(plan) => plan.nodes.keys().collect(),
            None => state.nodes.keys().collect(),
        };
        nodes.retain(|name| !excluded.contains(name));
        tree_parent(&nodes, &self.node).cloned()
    }

    fn fetch_piece(
        &self,
        node_name: &NodeName,
        sha256: Digest,
        offset: u64,
    ) -> BoxFuture<'_, anyhow::Result<Piece>> {
        let replica = self.member_service.replica();
        let member = replica.state().nodes.get(node_name).map(|node| node.member);
        let not_a_member = format!("{node_name} is no longer a member of the cluster");
        Box::pin(async move {
            let peers = replica.member().peer_client();
            let request = ChunkRequest { sha256, offset };
            Ok(client::fetch_chunk(&peers, member.context(not_a_member)?, &request).await?)
        })
    }

    fn contact_age(&self) -> Duration {
        self.member_service.replica().commit_age()
    }

    fn send_report(&self, observation: Observation) -> BoxFuture<'_, Result<(), ProposalError>> {
        Box::pin(
            self.member_service
                .observe(observation)
                .map_err(proposal_error),
        )
    }

    fn request_permit(&self, permit: Permit) -> BoxFuture<'_, Result<(), ProposalError>> {
        let node = self.node.clone();
        Box::pin(
            self.member_service
                .request_permit(PermitRequest { node, permit })
                .map_err(proposal_error),
        )
    }

    fn send_sample(&self, sample: Sample) -> BoxFuture<'_, ()> {
        Box::pin(self.member_service.send_sample(self.node.clone(), sample))
    }
}

fn proposal_error(error: WriteError) -> ProposalError {
    match error {
        WriteError::Refused(refusal) => ProposalError::Refused {
            code: refusal.code(),
            message: refusal.to_string(),
        },
        WriteError::NotWritten(cause) => ProposalError::NotWritten(cause.to_string()),
        WriteError::OutcomeUnknown => ProposalError::OutcomeUnknown,
    }
}
