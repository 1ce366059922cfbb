//! The messages from a host to the leader, with both the sending and the handling side.
//!
//! A host sends permit requests, periodic health samples, and observations, which report its
//! progress.

use std::time::Duration;

use aegis_updates_cluster::decision;
use aegis_updates_cluster::state_machine::commands::{AcceptPermit, Command};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::QUORUM_ACK_AGE_MAX;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_model::fleet::view::Sample;
use tokio::time::{Instant, sleep};

use super::MemberService;
use crate::control::clock;
use crate::control::peers::client;
use crate::control::peers::wire::{
    self, PermitRequest, PermitResponse, SampleRequest, SampleResponse,
};
use crate::control::replica::millis;
use crate::control::service::{Unavailable, WriteError, WriteRequest};

/// Samples are sent every second, so a slower one would already be superseded.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Long enough for every host to send another sample, and shorter than the timeout of the permit
/// request.
const CACHE_BARRIER_TIMEOUT: Duration = Duration::from_millis(1_300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl MemberService {
    /// Handles a permit request from the member `from`. The leader runs the safety checks against
    /// its current samples, and then commits the permit.
    pub async fn handle_permit(
        &self,
        from: MemberId,
        permit_request: PermitRequest,
    ) -> PermitResponse {
        let term = self.replica.opened_term().ok_or(Unavailable::NoLeader)?;
        let PermitRequest { node, permit } = permit_request;
        if permit.kind == PermitKind::Restart {
            self.cache_barrier(&node)
                .await
                .map_err(WriteError::Refused)?;
        }
        let state = self.replica.state();
        let view = self
            .replica
            .evidence()
            .view(&state, &self.replica.consensus());
        decision::permit::check_permit(&state, &view, &node, &permit)
            .map_err(WriteError::Refused)?;
        drop(state);
        let write_request = WriteRequest {
            actor: Principal::Member { member: from },
            reason: None,
            request: None,
            command: Command::AcceptPermit(AcceptPermit { node, permit }),
        };
        let deadline = Instant::now() + self.replica.timeouts().write;
        let proposed = self
            .replica
            .propose_in_term(term, write_request, deadline)
            .await;
        proposed.map(drop)
    }

    /// Waits until the other members' samples show that they have applied every invalidation of the
    /// cache API so far. This keeps the restarting node's clients from reading stale values when
    /// they move to those members.
    ///
    /// Invalidations that arrive during the wait are ignored. Otherwise the wait would never end on
    /// a busy cluster.
    async fn cache_barrier(&self, node: &NodeName) -> Result<(), Refusal> {
        let required_index = self.replica.state().head.last_invalidation_index;
        let deadline = Instant::now() + CACHE_BARRIER_TIMEOUT;
        loop {
            let state = self.replica.state();
            let view = self
                .replica
                .evidence()
                .view(&state, &self.replica.consensus());
            match decision::permit::cache_barrier(&state, &view, node, required_index) {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    /// Sends this host's permit request to the leader once. The host agent is responsible for
    /// retrying.
    pub(crate) async fn request_permit(&self, request: PermitRequest) -> PermitResponse {
        let view = self.replica.consensus();
        match view.leader {
            Some(leader) if leader == view.id => {
                self.handle_permit(self.replica.me(), request).await
            }
            Some(leader) => {
                let peers = self.replica.member().peer_client();
                let within = self.replica.timeouts().write;
                client::request(&peers, MemberId(leader), wire::PERMIT, &request, within).await?
            }
            None => Err(Unavailable::NoLeader.into()),
        }
    }

    /// Records a health sample if this member is the leader and the sample is for the sender's own
    /// node.
    pub fn handle_sample(&self, from: MemberId, request: SampleRequest) -> SampleResponse {
        let view = self.replica.consensus();
        let is_leading = view.leader == Some(view.id);
        let state = self.replica.state();
        let is_own_node = state
            .nodes
            .get(&request.node)
            .is_some_and(|node| node.member == from);
        if is_leading && is_own_node {
            let evidence = self.replica.evidence();
            evidence.record_clock(view.term, from, request.wall_ms);
            evidence.record_sample(view.term, request.node.clone(), request.sample);
            evidence.record_progress(
                view.term,
                &request.node,
                request.applied,
                request.ca_rotation_step,
                request.is_in_memory,
            );
        }
        SampleResponse {
            is_leader: is_leading,
            quorum_ack_age_ms: view.quorum_ack_age.map(millis),
        }
    }

    /// Sends this host's health sample to the leader. The response shows whether the cluster can
    /// still commit.
    pub async fn send_sample(&self, node: NodeName, mut sample: Sample) {
        sample.remarks.receivers = self.notification_failures().configured();
        let latest = Some((Instant::now(), sample.clone()));
        *self.last_sample.locked() = latest;
        // A member whose store was restored from an older copy is excluded from Raft, so its host
        // never receives instructions. If it appeared reachable, the leader could select the node
        // for an update that never finishes, which would block other nodes.
        if self.replica.is_outdated() {
            return;
        }
        let is_in_memory = sample.healthy && self.is_in_memory().await;
        let view = self.replica.consensus();
        let request = SampleRequest {
            node,
            sample,
            wall_ms: Some(clock::wall_ms(&self.replica.clock().now())),
            ca_rotation_step: self.completed_rotation_step(),
            is_in_memory,
            applied: Some(self.replica.state().head.applied),
        };
        let sent_at = Instant::now();
        let response = match view.leader {
            None => return,
            Some(leader) if leader == view.id => self.handle_sample(self.replica.me(), request),
            Some(leader) => {
                let peers = self.replica.member().peer_client();
                let to = MemberId(leader);
                match client::request(&peers, to, wire::SAMPLE, &request, SAMPLE_TIMEOUT).await {
                    Ok(response) => response,
                    Err(error) => {
                        tracing::debug!(%to, %error, "failed to send a health sample to the leader");
                        return;
                    }
                }
            }
        };
        let SampleResponse {
            is_leader: is_leading,
            quorum_ack_age_ms,
        } = response;
        // A leader that a majority acknowledged recently proves that the cluster has a quorum.
        if is_leading && quorum_ack_age_ms.is_some_and(|age| age <= QUORUM_ACK_AGE_MAX.0) {
            self.replica.record_contact(sent_at);
        }
    }

    /// Commits a report from this host. Reports have sequence numbers, so one can safely be resent
    /// after an unknown outcome.
    pub(crate) async fn observe(&self, observation: Observation) -> Result<(), WriteError> {
        let request = self.replica.member_request(Command::Observe(observation));
        self.replica.submit(request).await.map(drop)
    }
}
