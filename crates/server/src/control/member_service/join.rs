//! Handles a host's request to join the cluster.
//!
//! A host with a valid join token gets a member ID from the state machine and a certificate from
//! the cluster's certificate authority (CA). A member without the CA key forwards the request. Once
//! the node is in the cluster state, the leader adds it to the Raft group automatically (see
//! `membership`).

use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, JoinCluster};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::address::host_of;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_raft::network::{JOIN, PeerIdentity};
use aegis_updates_raft::{pki, store};

use super::MemberService;
use crate::control::peers::client;
use crate::control::peers::wire::{Admitted, JoinRequest, JoinResponse};
use crate::control::service::WriteError;

/// Allows for one write, one signature and one network hop.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

impl MemberService {
    /// Admits the host, or forwards its request if this member cannot sign certificates. A request
    /// is forwarded at most once.
    pub async fn join(&self, from: PeerIdentity, request: JoinRequest) -> JoinResponse {
        // Reject a host whose database another cluster manages. Its daemon would refuse to start,
        // leaving this cluster with a dead member.
        if request
            .owned_by
            .as_ref()
            .is_some_and(|owner| *owner != self.identity.cluster)
        {
            return JoinResponse::OwnedByOther;
        }
        if self.signer().is_some() {
            return self.admit(request).await;
        }
        // A joining host has no certificate yet. A request from a member has already been
        // forwarded.
        match from {
            PeerIdentity::Anonymous => self.forward_join(request).await,
            PeerIdentity::Member(_) => {
                JoinResponse::NoAuthority("the CA has expired, or its key is missing".to_owned())
            }
        }
    }

    /// Commits the join and issues the new member's certificate.
    async fn admit(&self, request: JoinRequest) -> JoinResponse {
        let host = host_of(&request.joiner.peer);
        if !requests_declared_key(&request) {
            return JoinResponse::NotAdmitted(WriteError::Refused(Refusal::BadJoinToken));
        }
        let write_request = self
            .replica
            .member_request(Command::JoinCluster(request.joiner.clone()));
        let joined = self.replica.submit(write_request).await;
        let (member, incarnation, cluster) = match joined.map(|written| written.reply) {
            Ok(Reply::Joined {
                member,
                incarnation,
                cluster,
            }) => (member, incarnation, cluster),
            Ok(other) => {
                let detail = format!("unexpected reply to a join request: {other:?}");
                let refusal = Refusal::Internal { detail };
                return JoinResponse::NotAdmitted(WriteError::Refused(refusal));
            }
            Err(error) => return JoinResponse::NotAdmitted(error),
        };
        let raft_identity = store::Identity {
            cluster: cluster.clone(),
            member: member.0,
            incarnation,
        };
        // Once the join is committed, a CA rotation waits for this host too. Catch up with a
        // linearizable read, so that its certificate is from the CA that the other members present
        // now.
        let is_current = self.replica.read().await.is_ok();
        let Some(authority) = self.signer().filter(|_| is_current) else {
            let why = "this member cannot determine the current signing CA".to_owned();
            return JoinResponse::NoAuthority(why);
        };
        if !may_issue(&self.replica.state(), &request.joiner) {
            return JoinResponse::NotAdmitted(WriteError::Refused(Refusal::BadJoinToken));
        }
        let now = self.wall_time();
        match authority.issue(
            &request.csr_pem,
            &raft_identity.certificate_cluster_name(),
            member.0,
            &[host],
            now,
        ) {
            Ok(certificate_pem) => {
                tracing::info!(%member, "a new member joined the cluster");
                JoinResponse::Admitted(Admitted {
                    cluster,
                    incarnation,
                    member,
                    certificate_pem,
                    authority_pem: self.key_store.keys().credentials.authority_pem,
                })
            }
            Err(error) => JoinResponse::NoAuthority(error.to_string()),
        }
    }

    /// Tries the other members in turn until one has the CA key.
    async fn forward_join(&self, request: JoinRequest) -> JoinResponse {
        let me = self.replica.me();
        let others: Vec<_> = self.replica.consensus().nodes.into_keys().collect();
        let peers = self.replica.member().peer_client();
        let mut last_error = "no other members are known".to_owned();
        for other in others.into_iter().map(MemberId).filter(|id| *id != me) {
            match client::request(&peers, other, JOIN, &request, FORWARD_TIMEOUT).await {
                Ok(JoinResponse::NoAuthority(reason)) => last_error = reason,
                Ok(response) => return response,
                Err(error) => last_error = error.to_string(),
            }
        }
        JoinResponse::NoAuthority(format!(
            "failed to reach a member that has the CA key: {last_error}"
        ))
    }
}

/// Returns whether the certificate request is readable and is for the key that the host declared.
fn requests_declared_key(request: &JoinRequest) -> bool {
    let requested = pki::public_key_hash(&request.csr_pem).map(Digest::from_bytes);
    requested.is_ok_and(|requested| request.joiner.key == Some(requested))
}

/// Returns whether an admitted host may receive a certificate. The state machine recognizes a retry
/// by its nonce, so the token, the key and the address are checked here.
fn may_issue(state: &State, joiner: &JoinCluster) -> bool {
    // A reusable token has one record of its own and one per use. Skip other hosts' uses.
    let own_use = format!("{}/{}", joiner.nonce, joiner.node);
    let mut records = state
        .tokens
        .values()
        .filter(|token| {
            token.hash == joiner.token && (!token.is_spent() || token.id.ends_with(&own_use))
        })
        .peekable();
    records.peek().is_some()
        && records.all(|token| token.is_valid_at(state.head.clock.wall_ms))
        && state.nodes.get(&joiner.node).is_some_and(|node| {
            node.peer == joiner.peer && node.key.is_none_or(|key| Some(key) == joiner.key)
        })
}
