//! Implements `MembershipService` for `MemberService`: leadership transfers, membership changes and
//! rotation of the certificate authority (CA). Each is forwarded to the leader. `set_peer_address`
//! changes only the address that this member connects to.

use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::NodeName;
use futures_util::future::BoxFuture;

use crate::control::member_service::MemberService;
use crate::control::peers::wire::{MembershipOperation, MembershipRequest, RotateCaRequest};
use crate::control::service::{MembershipAction, MembershipService, WriteError};

impl MembershipService for MemberService {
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

    fn check_removal(
        &self,
        actor: Principal,
        node: NodeName,
        promoted: Option<NodeName>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        Box::pin(self.change_membership_via_leader(MembershipRequest {
            actor,
            reason: None,
            act: MembershipOperation::CheckRemoval { node, promoted },
        }))
    }

    fn rotate_ca(
        &self,
        actor: Principal,
        reason: Option<String>,
        certificate_and_key: Option<(String, String)>,
    ) -> BoxFuture<'_, Result<Reply, WriteError>> {
        let request = RotateCaRequest {
            actor,
            reason,
            imported_ca: certificate_and_key,
        };
        Box::pin(self.rotate_ca_via_leader(request))
    }

    fn set_peer_address(&self, node: &NodeName, peer: &str) -> Result<(), Refusal> {
        let member = self.replica.state().node(node)?.member;
        let peers = self.replica.member().peer_client();
        peers.set_address(member.0, peer);
        Ok(())
    }
}
