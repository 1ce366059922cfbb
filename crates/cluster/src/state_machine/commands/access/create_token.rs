//! The command that creates an API access token, or a join token with which a host joins the
//! cluster. Only the hash of the secret enters the Raft log.
//!
//! Creating an administrator's token advances the identity epoch, the counter of changes to members
//! and administrators. This file also evicts invalid tokens, and protects privileged ones from
//! being overwritten.

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::access::token::{Permission, Token, TokenEvent};
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::{ADMIN_UNDO_WINDOW, TOKENS_MAX};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateToken {
    pub id: String,
    pub hash: Digest,
    /// What the token allows: a role, or joining the cluster.
    pub grants: Permission,
    pub ttl_ms: u64,
    /// The holder's public key, which verifies their approvals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Base64>,
}

impl Apply for CreateToken {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            id,
            hash,
            grants,
            ttl_ms,
            key,
        } = self;
        let now = state.head.clock.wall_ms;
        // The ID of an expired or revoked token can be reused.
        let existing = state.tokens.get(id);
        if existing.is_some_and(|existing| existing.is_valid_at(now)) {
            return Err(Refusal::TokenExists { id: id.clone() });
        }
        existing.map_or(Ok(()), |existing| {
            check_no_takeover(state, context, existing)
        })?;
        let invalid_ids = tokens_to_evict(state, now)?;
        for id in invalid_ids {
            state.tokens.remove(&id);
        }
        let expires_wall_ms = now.saturating_add(*ttl_ms);
        state.tokens.insert(Token {
            id: id.clone(),
            hash: *hash,
            permission: *grants,
            expires_wall_ms,
            revoked: false,
            created: Some(TokenEvent {
                by: state.name_of(context.actor),
                wall_ms: now,
            }),
            revocation: None,
            rotated_wall_ms: None,
            key: key.clone(),
        });
        state.head.identity_epoch += u64::from(*grants == Permission::Role(Role::Admin));
        let grants = match grants {
            Permission::Role(role) => role.to_string(),
            Permission::Join => "join".to_owned(),
        };
        context.facts.push(Fact::TokenCreated {
            id: id.clone(),
            grants,
            key: key.clone(),
        });
        Ok(Reply::Token { id: id.clone() })
    }
}

/// Rejects an attempt by one token to overwrite the token of an administrator or approver.
///
/// Otherwise an administrator who is about to be replaced could take over the tokens of the
/// successor and the approvers, and `ReplaceAdmin` would have nothing left to restore. The
/// protection lasts until the token expires, or until `ADMIN_UNDO_WINDOW` after its revocation.
pub(crate) fn check_no_takeover(
    state: &State,
    context: &Context<'_>,
    token: &Token,
) -> Result<(), Refusal> {
    let now = state.head.clock.wall_ms;
    // Only an approver's token has a key.
    let is_privileged = token.key.is_some() || token.permission == Permission::Role(Role::Admin);
    let is_past_undo_window =
        |event: &TokenEvent| event.wall_ms.saturating_add(ADMIN_UNDO_WINDOW.0) <= now;
    // A revoked token without a `revocation` record was revoked by `ReplaceAdmin`.
    let is_protection_over = token.expires_wall_ms <= now
        || (token.revoked && token.revocation.as_ref().is_none_or(is_past_undo_window));
    match context.actor {
        Principal::Token { id, .. } if *id != token.id && is_privileged && !is_protection_over => {
            let id = token.id.clone();
            Err(Refusal::TokenOfAnother { id })
        }
        _ => Ok(()),
    }
}

/// Returns the IDs of the tokens to delete before a new one is added.
///
/// Invalid join tokens are always deleted. Other revoked or expired tokens stay listed until the
/// table is full.
fn tokens_to_evict(state: &State, now: u64) -> Result<Vec<String>, Refusal> {
    let invalid_ids = |is_candidate: fn(&Token) -> bool| -> Vec<String> {
        let tokens_iter = state.tokens.values();
        let tokens_iter =
            tokens_iter.filter(|token| is_candidate(token) && !token.is_valid_at(now));
        tokens_iter.map(|token| token.id.clone()).collect()
    };
    let makes_room =
        |invalid_ids: &Vec<String>| state.tokens.len() - invalid_ids.len() < TOKENS_MAX;
    // Try evicting only the invalid join tokens first, then all invalid tokens.
    let eviction_filters: [fn(&Token) -> bool; 2] =
        [|token| token.permission == Permission::Join, |_| true];
    eviction_filters
        .into_iter()
        .map(invalid_ids)
        .find(makes_room)
        .ok_or(Refusal::TooManyTokens { limit: TOKENS_MAX })
}
