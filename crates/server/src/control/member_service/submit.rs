//! Authorizes and proposes writes that other members forward to the leader.

use std::time::Duration;

use aegis_updates_core::access::principal::Principal;
use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::state_machine::commands::{Apply, Command};
use aegis_updates_core::state_machine::refusal::Refusal;
use tokio::time::Instant;

use super::MemberService;
use crate::control::peers::wire::{SubmitAnswer, SubmitAsk};
use crate::control::service::{Call, WriteError};

impl MemberService {
    /// Proposes a write from the member `from` if this member is the leader. It is never forwarded
    /// again.
    pub async fn carried(&self, from: MemberId, ask: SubmitAsk) -> SubmitAnswer {
        let SubmitAsk {
            actor,
            reason,
            request,
            command,
            within_ms,
        } = ask;
        if !may_carry(from, &actor, &command) {
            tracing::warn!(%from, %actor, "rejected a command that the sending member is not allowed to forward");
            return Err(WriteError::Refused(Refusal::NotTheLeader));
        }
        let call = Call {
            actor,
            reason,
            request,
            command,
        };
        let within = Duration::from_millis(within_ms).min(self.replica.timeouts().write);
        let deadline = Instant::now() + within;
        self.replica.write_here(&call, deadline).await
    }
}

/// A member may forward commands for clients that it has authenticated, for its own host and for
/// itself. It may not forward commands that only the leader proposes.
fn may_carry(from: MemberId, actor: &Principal, command: &Command) -> bool {
    let speaks = match actor {
        Principal::Token { .. } => true,
        Principal::Host { member, .. } | Principal::Member { member } => *member == from,
    };
    speaks && command.is_carried()
}
