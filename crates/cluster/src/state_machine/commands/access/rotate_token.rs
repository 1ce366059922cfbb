//! Gives a token a new secret and expiry time. It keeps its ID, role and key, and therefore its
//! scopes and approvals.

use aegis_updates_model::access::token::{Permission, TokenEvent};
use aegis_updates_model::base::digest::Digest;
use serde::{Deserialize, Serialize};

use super::create_token::check_no_takeover;
use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotateToken {
    pub id: String,
    pub hash: Digest,
    pub ttl_ms: u64,
}

impl Apply for RotateToken {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let id = self.id.clone();
        let (by, wall_ms) = (state.name_of(context.actor), state.head.clock.wall_ms);
        let Some(token) = state.tokens.get(&id) else {
            return Err(Refusal::UnknownToken { id });
        };
        if token.revoked || token.permission == Permission::Join {
            return Err(Refusal::NotRotated { id });
        }
        check_no_takeover(state, context, token)?;
        let mut token = token.clone();
        (token.hash, token.expires_wall_ms) = (self.hash, wall_ms.saturating_add(self.ttl_ms));
        token.rotated_wall_ms = Some(state.head.clock.wall_ms);
        // Another actor who rotates the token learns the secret and could impersonate the holder,
        // so `ReplaceAdmin` must treat that actor as its creator. The holder's own rotation does
        // not change the creator. Otherwise a holder could rotate the token to hide who created it.
        if by != format!("token {id}") {
            token.created = Some(TokenEvent { by, wall_ms });
        }
        state.tokens.insert(token);
        context.facts.push(Fact::TokenRotated { id: id.clone() });
        Ok(Reply::Token { id })
    }
}
