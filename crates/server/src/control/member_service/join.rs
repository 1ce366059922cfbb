//! Joining: a host with a join token gets a member id from the log and a certificate from the CA. A member without
//! the CA's key hands the request on to one that votes. Becoming part of the group follows by itself, once the log
//! knows the member.

use std::time::Duration;

use aegis_updates_core::base::address::host_of;
use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::base::version;
use aegis_updates_core::state_machine::commands::Command;
use aegis_updates_core::state_machine::refusal::{Refusal, Unfit};
use aegis_updates_core::state_machine::state::Reply;
use aegis_updates_raft::network::{JOIN, PeerIdentity};
use aegis_updates_raft::store;

use super::MemberService;
use crate::control::peers::client;
use crate::control::peers::wire::{Admitted, JoinAnswer, JoinAsk};
use crate::control::service::WriteError;

/// A write, a signature, and one hop.
const HAND_ON_TIMEOUT: Duration = Duration::from_secs(5);

impl MemberService {
    pub async fn join(&self, from: PeerIdentity, ask: JoinAsk) -> JoinAnswer {
        // Its daemon would refuse to start, and the cluster would be left with a dead member.
        if ask
            .owned_by
            .as_ref()
            .is_some_and(|owner| *owner != self.identity.cluster)
        {
            return JoinAnswer::OwnedByOther;
        }
        if self.signer().is_some() {
            return self.admit(ask).await;
        }
        match from {
            PeerIdentity::Anonymous => self.hand_on(ask).await,
            PeerIdentity::Member(_) => {
                JoinAnswer::NoAuthority("this member does not have the CA key".to_owned())
            }
        }
    }

    async fn admit(&self, ask: JoinAsk) -> JoinAnswer {
        let host = host_of(&ask.joiner.peer);
        // It would stop at the first entry that it does not know.
        let version = self.replica.state().head.version;
        let supports = ask.supports.unwrap_or(version::Supported::FIRST);
        if !supports.includes(version) {
            let members = vec![Unfit {
                node: ask.joiner.node,
                supports: Some(supports),
            }];
            let refusal = Refusal::VersionUnsupported { version, members };
            return JoinAnswer::NotAdmitted(WriteError::Refused(refusal));
        }
        let call = self.replica.own(Command::JoinCluster(ask.joiner));
        let joined = self.replica.submit(call).await;
        let (member, incarnation, cluster) = match joined.map(|written| written.reply) {
            Ok(Reply::Joined {
                member,
                incarnation,
                cluster,
            }) => (member, incarnation, cluster),
            Ok(other) => {
                let detail = format!("unexpected reply to a join request: {other:?}");
                let refusal = Refusal::Internal { detail };
                return JoinAnswer::NotAdmitted(WriteError::Refused(refusal));
            }
            Err(error) => return JoinAnswer::NotAdmitted(error),
        };
        let group = store::Identity {
            cluster: cluster.clone(),
            member: member.0,
            incarnation,
        };
        // From the entry on a replacement of the CA waits for this host. It must begin with what the others show now.
        let is_known = self.replica.read().await.is_ok();
        let Some(authority) = self.signer().filter(|_| is_known) else {
            let why = "this member cannot determine the current signing CA".to_owned();
            return JoinAnswer::NoAuthority(why);
        };
        let now = self.wall_time();
        match authority.issue(&ask.csr_pem, &group.group(), member.0, &[host], now) {
            Ok(certificate_pem) => {
                tracing::info!(%member, "a new member joined the cluster");
                JoinAnswer::Admitted(Admitted {
                    cluster,
                    incarnation,
                    member,
                    certificate_pem,
                    authority_pem: self.held.keys().credentials.authority_pem,
                })
            }
            Err(error) => JoinAnswer::NoAuthority(error.to_string()),
        }
    }

    async fn hand_on(&self, ask: JoinAsk) -> JoinAnswer {
        let me = self.replica.me();
        let others: Vec<_> = self.replica.consensus().nodes.into_keys().collect();
        let peers = self.replica.member().peer_client();
        let mut last = "no other members are known".to_owned();
        for other in others.into_iter().map(MemberId).filter(|id| *id != me) {
            match client::ask(&peers, other, JOIN, &ask, HAND_ON_TIMEOUT).await {
                Ok(JoinAnswer::NoAuthority(reason)) => last = reason,
                Ok(answer) => return answer,
                Err(error) => last = error.to_string(),
            }
        }
        JoinAnswer::NoAuthority(format!(
            "failed to reach a member that has the CA key: {last}"
        ))
    }
}
