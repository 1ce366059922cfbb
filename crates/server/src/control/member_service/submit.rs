//! Authorizes and proposes writes that other members forward to the leader.

use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Apply, Command};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::MemberId;
use tokio::time::Instant;

use super::MemberService;
use crate::control::peers::wire::{SubmitRequest, SubmitResponse};
use crate::control::service::{WriteError, WriteRequest};

impl MemberService {
    /// Proposes a write from the member `from` if this member is the leader. It is never forwarded
    /// again.
    pub(crate) async fn handle_forwarded(
        &self,
        from: MemberId,
        forwarded: SubmitRequest,
    ) -> SubmitResponse {
        let SubmitRequest {
            actor,
            reason,
            request,
            command,
            within_ms,
        } = forwarded;
        if !may_forward(from, &actor, &command) {
            tracing::warn!(%from, %actor, "rejected a command that the sending member is not allowed to forward");
            return Err(WriteError::Refused(Refusal::NotTheLeader));
        }
        let write_request = WriteRequest {
            actor,
            reason,
            request,
            command,
        };
        let within = Duration::from_millis(within_ms).min(self.replica.timeouts().write);
        let deadline = Instant::now() + within;
        self.replica.write_local(&write_request, deadline).await
    }
}

/// A member may forward commands for clients that it has authenticated, for its own host and for
/// itself. It may not forward commands that only the leader proposes.
fn may_forward(from: MemberId, actor: &Principal, command: &Command) -> bool {
    let is_authorized = match actor {
        Principal::Token { .. } => true,
        Principal::Host { member, .. } | Principal::Member { member } => *member == from,
    };
    is_authorized && command.is_forwardable()
}
