//! Replaces an administrator on the signatures of a majority of approvers.
//!
//! The old token is revoked when the chosen identity epoch starts. That epoch is a counter of
//! changes to members and administrators. Unless the approvers name a later epoch, this entry
//! starts a new one.
//!
//! The outgoing administrator has full rights until then. They could block the replacement by
//! revoking a signer or the successor, or by creating more approvers. The command therefore ignores
//! and undoes their token changes of the last `ADMIN_UNDO_WINDOW`. That includes changes made
//! through tokens that they created in that time.

use std::collections::BTreeSet;

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::access::replacement::{Replacement, statement};
use aegis_updates_model::access::token::{Permission, Token, TokenEvent};
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::limits::ADMIN_UNDO_WINDOW;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::releases::certificate::verify_signature;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAdmin {
    /// The token ID of the outgoing administrator.
    pub old: String,
    /// The token ID of the successor.
    pub new: String,
    /// Signatures over `replacement::statement`. Each signer is identified by trying the approvers'
    /// keys.
    pub signatures: Vec<Base64>,
    /// The identity epoch in which the replacement takes effect. If it is `None` or has already
    /// started, the replacement is immediate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_epoch: Option<u64>,
}

/// The outgoing administrator's token, and every token recently created by it, directly or
/// indirectly.
struct TokenLineage {
    ids: BTreeSet<String>,
    now: u64,
}

impl TokenLineage {
    /// `now` is the wall time at which the replacement was submitted. Every change after that also
    /// counts as recent.
    fn collect(state: &State, old: &str, now: u64) -> Self {
        let mut lineage = Self {
            ids: BTreeSet::from([old.to_owned()]),
            now,
        };
        // Add the tokens that the lineage created, until no new one is found.
        loop {
            let created = state
                .tokens
                .values()
                .filter(|token| lineage.made_change(&token.created));
            let ids: BTreeSet<String> = created.map(|token| token.id.clone()).collect();
            let previous_len = lineage.ids.len();
            lineage.ids.extend(ids);
            if lineage.ids.len() == previous_len {
                return lineage;
            }
        }
    }

    /// Returns whether a token of this lineage made the change recently.
    fn made_change(&self, change: &Option<TokenEvent>) -> bool {
        let Some(TokenEvent { by, wall_ms }) = change else {
            return false;
        };
        let is_in_lineage = by
            .strip_prefix("token ")
            .is_some_and(|id| self.ids.contains(id));
        is_in_lineage && self.now < wall_ms.saturating_add(ADMIN_UNDO_WINDOW.0)
    }

    /// Returns whether the token would be valid without this lineage's recent changes.
    fn is_valid_without_changes(&self, token: &Token) -> bool {
        let stays_revoked = token.revoked && !self.made_change(&token.revocation);
        !self.ids.contains(&token.id) && !stays_revoked && self.now < token.expires_wall_ms
    }
}

impl Apply for ReplaceAdmin {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { old, new, .. } = self;
        let lineage = TokenLineage::collect(state, old, state.head.clock.wall_ms);
        // Both tokens must be valid administrator tokens.
        let admin_token = |id: &String| {
            let token = state.tokens.get(id);
            token.filter(|token| token.permission == Permission::Role(Role::Admin))
        };
        let outgoing = admin_token(old).filter(|token| token.is_valid_at(lineage.now));
        let outgoing = outgoing.ok_or_else(|| Refusal::NoAdmin { id: old.clone() })?;
        if !admin_token(new).is_some_and(|token| lineage.is_valid_without_changes(token)) {
            return Err(Refusal::NoAdmin { id: new.clone() });
        }
        // A majority of the approvers' keys must have signed. The outgoing administrator's key does
        // not count.
        let tokens = state.tokens.values();
        let eligible_tokens = tokens
            .filter(|token| lineage.is_valid_without_changes(token) && token.key != outgoing.key);
        let keys: BTreeSet<&Base64> = eligible_tokens
            .filter_map(|token| token.key.as_ref())
            .collect();
        let (needed, signer_keys) = (majority(keys.len()), self.signed_by(state, &keys)?);
        if signer_keys.len() < needed {
            let token_with_key = |key: &Base64| {
                state
                    .tokens
                    .values()
                    .find(|token| token.key.as_ref() == Some(key))
            };
            let by = signer_keys
                .into_iter()
                .filter_map(token_with_key)
                .map(|token| token.id.clone())
                .collect();
            let (old, new) = (old.clone(), new.clone());
            return Err(Refusal::TooFewSignatures {
                old,
                new,
                needed,
                by,
            });
        }
        // Queue the replacement for `settle`. If no future epoch was named, start a new one so that
        // it takes effect in this entry.
        state.head.admins_replaced += 1;
        let is_future_epoch = |epoch: &u64| *epoch > state.head.identity_epoch;
        let epoch = self.at_epoch.filter(is_future_epoch).inspect(|&epoch| {
            let (old, new) = (old.clone(), new.clone());
            context
                .facts
                .push(Fact::AdminReplacementScheduled { old, new, epoch });
        });
        state.head.identity_epoch += u64::from(epoch.is_none());
        state.head.replacements.retain(|queued| queued.old != *old);
        state.head.replacements.push(Replacement {
            old: old.clone(),
            new: new.clone(),
            epoch: epoch.unwrap_or(state.head.identity_epoch),
            wall_ms: lineage.now,
        });
        Ok(Reply::Done)
    }
}

/// Carries out the replacements whose identity epoch has started. Runs in the entry that starts the
/// epoch.
pub(crate) fn settle(state: &mut State, context: &mut Context<'_>) {
    let current_epoch = state.head.identity_epoch;
    let waiting = &mut state.head.replacements;
    let due: Vec<Replacement> = waiting
        .extract_if(.., |replacement| replacement.epoch <= current_epoch)
        .collect();
    for Replacement {
        old,
        new,
        epoch,
        wall_ms,
    } in due
    {
        // Revoke the lineage's tokens, and restore the tokens that it revoked.
        let lineage = TokenLineage::collect(state, &old, wall_ms);
        let mut undo_facts = Vec::new();
        for token in state.tokens.values_mut() {
            let id = token.id.clone();
            if lineage.ids.contains(&id) {
                token.revoked = true;
                undo_facts.extend((id != old).then_some(Fact::TokenRevoked { id }));
            } else if token.revoked && lineage.made_change(&token.revocation) {
                (token.revoked, token.revocation) = (false, None);
                undo_facts.push(Fact::TokenRestored { id });
            }
        }
        context.facts.push(Fact::AdminReplaced { old, new, epoch });
        context.facts.extend(undo_facts);
    }
}

impl ReplaceAdmin {
    /// Returns those of `keys` that signed this replacement.
    fn signed_by<'a>(
        &self,
        state: &State,
        keys: &BTreeSet<&'a Base64>,
    ) -> Result<Vec<&'a Base64>, Refusal> {
        let cluster = state.head.cluster.as_ref().ok_or(Refusal::NotFormed)?;
        let replacement_count = state.head.admins_replaced;
        let message = statement(
            &cluster.id,
            &self.old,
            &self.new,
            replacement_count,
            self.at_epoch,
        );
        let has_signed = |key: &&&Base64| {
            let mut signatures = self.signatures.iter();
            signatures.any(|signature| {
                verify_signature(key.as_bytes(), message.as_bytes(), signature.as_bytes())
            })
        };
        Ok(keys.iter().filter(has_signed).copied().collect())
    }
}
