//! Begins, samples and observations: what a host tells the leader, and how the leader takes it.

use std::sync::PoisonError;
use std::time::Duration;

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::limits::QUORUM_ACK_AGE_MAX;
use aegis_updates_core::base::version;
use aegis_updates_core::decision;
use aegis_updates_core::fleet::intent::PermitKind;
use aegis_updates_core::fleet::observation::Observation;
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::state_machine::commands::{AcceptPermit, Command};
use aegis_updates_core::state_machine::refusal::Refusal;
use tokio::time::{Instant, sleep};

use super::MemberService;
use crate::control::clock;
use crate::control::peers::client;
use crate::control::peers::wire::{self, PermitAnswer, PermitRequest, SampleAnswer, SampleAsk};
use crate::control::replica::millis;
use crate::control::service::{Call, Unavailable, WriteError};

/// A sample is repeated each second, so a slow one is worth nothing.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Every host has sent one by then, and whoever asked for a permit still waits.
const NEXT_SAMPLES: Duration = Duration::from_millis(1_300);
const LAP: Duration = Duration::from_millis(20);

impl MemberService {
    /// The leader's word on a permit that the host of member `from` sent: gates of this very moment,
    /// then the log.
    pub async fn permit(&self, from: MemberId, ask: PermitRequest) -> PermitAnswer {
        let term = self.replica.opened_term().ok_or(Unavailable::NoLeader)?;
        let PermitRequest { node, permit } = ask;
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
        decision::permit::may(&state, &view, &node, &permit).map_err(WriteError::Refused)?;
        drop(state);
        let call = Call {
            actor: Principal::Member { member: from },
            reason: None,
            request: None,
            command: Command::AcceptPermit(AcceptPermit { node, permit }),
        };
        let deadline = Instant::now() + self.replica.timeouts().write;
        let proposed = self.replica.propose_in(term, call, deadline).await;
        proposed.map(drop)
    }

    /// Waits for the next samples where something was invalidated since the last. What is invalidated meanwhile is not
    /// waited for: on a busy cluster that would never end.
    async fn cache_barrier(&self, node: &NodeName) -> Result<(), Refusal> {
        let owed = self.replica.state().head.invalidated;
        let end = Instant::now() + NEXT_SAMPLES;
        loop {
            let state = self.replica.state();
            let view = self
                .replica
                .evidence()
                .view(&state, &self.replica.consensus());
            match decision::permit::cache_barrier(&state, &view, node, owed) {
                Err(_) if Instant::now() < end => sleep(LAP).await,
                judged => return judged,
            }
        }
    }

    /// Sends this host's permit to whoever leads, once; the host makes a new attempt if it must.
    pub async fn ask_permit(&self, ask: PermitRequest) -> PermitAnswer {
        let view = self.replica.consensus();
        match view.leader {
            Some(leader) if leader == view.id => self.permit(self.replica.me(), ask).await,
            Some(leader) => {
                let peers = self.replica.member().peer_client();
                let within = self.replica.timeouts().write;
                client::ask(&peers, MemberId(leader), wire::PERMIT, &ask, within).await?
            }
            None => Err(Unavailable::NoLeader.into()),
        }
    }

    /// Takes the sample of the host of member `from`, if this member leads.
    pub fn sample(&self, from: MemberId, ask: SampleAsk) -> SampleAnswer {
        let view = self.replica.consensus();
        let leads = view.leader == Some(view.id);
        let state = self.replica.state();
        let speaks = state
            .nodes
            .get(&ask.node)
            .is_some_and(|node| node.member == from);
        if leads && speaks {
            let evidence = self.replica.evidence();
            evidence.clock(view.term, from, ask.wall_ms);
            evidence.take(view.term, ask.node.clone(), ask.sample, ask.supports);
            evidence.followed(view.term, &ask.node, ask.applied, ask.replaced);
        }
        SampleAnswer {
            leads,
            quorum_ack_age_ms: view.quorum_ack_age.map(millis),
        }
    }

    /// Sends this host's sample to whoever leads. What comes back says whether the cluster can commit.
    pub async fn send_sample(&self, node: NodeName, sample: Sample) {
        let said = Some((Instant::now(), sample.clone()));
        *self.said.lock().unwrap_or_else(PoisonError::into_inner) = said;
        // It learns nothing of what the log wants of this host. Heard, it would be given a slot, and keep it for ever.
        if self.replica.is_outdated() {
            return;
        }
        let view = self.replica.consensus();
        let ask = SampleAsk {
            node,
            sample,
            supports: Some(version::Supported::OURS),
            wall_ms: Some(clock::wall_ms(&self.replica.clock().now())),
            replaced: self.replaced(),
            applied: Some(self.replica.state().head.applied),
        };
        let sent = Instant::now();
        let answer = match view.leader {
            None => return,
            Some(leader) if leader == view.id => self.sample(self.replica.me(), ask),
            Some(leader) => {
                let peers = self.replica.member().peer_client();
                let to = MemberId(leader);
                match client::ask(&peers, to, wire::SAMPLE, &ask, SAMPLE_TIMEOUT).await {
                    Ok(answer) => answer,
                    Err(error) => {
                        tracing::debug!(%to, %error, "failed to send a health sample to the leader");
                        return;
                    }
                }
            }
        };
        let SampleAnswer {
            leads,
            quorum_ack_age_ms,
        } = answer;
        if leads && quorum_ack_age_ms.is_some_and(|age| age <= QUORUM_ACK_AGE_MAX.0) {
            self.replica.note_contact(sent);
        }
    }

    /// Commits what this host observed. It is numbered, so that it may be sent again when the outcome is unknown.
    pub async fn observe(&self, observation: Observation) -> Result<(), WriteError> {
        let call = self.replica.own(Command::Observe(observation));
        self.replica.submit(call).await.map(drop)
    }
}
