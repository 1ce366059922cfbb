//! Revokes a token. Revoking an administrator's token also advances the identity epoch, the counter
//! of changes to members and administrators.

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::token::{Permission, TokenEvent};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub id: String,
}

impl Apply for RevokeToken {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> commands::Class {
        commands::Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let id = &self.id;
        let event = TokenEvent {
            by: state.name_of(context.actor),
            wall_ms: state.head.clock.wall_ms,
        };
        let Some(token) = state.tokens.get_mut(id) else {
            return Err(Refusal::UnknownToken { id: id.clone() });
        };
        if token.revoked {
            return Ok(Reply::Unchanged);
        }
        (token.revoked, token.revocation) = (true, Some(event));
        let was_admin = token.permission == Permission::Role(Role::Admin);
        state.head.identity_epoch += u64::from(was_admin);
        context.facts.push(Fact::TokenRevoked { id: id.clone() });
        Ok(Reply::Done)
    }
}
