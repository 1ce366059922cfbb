//! Replaces an administrator on the signatures of a majority of approvers.
//!
//! The old token is revoked when the activation epoch starts. Unless the approvers name a later
//! identity epoch, this entry starts it.
//!
//! The outgoing administrator has full rights until then, and could block the replacement by
//! revoking a signer or the successor, or by creating more approvers. The command therefore ignores
//! and undoes the token changes of the last `OBJECTION_MAX` that were made by that administrator,
//! or by tokens that they created in that time.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::access::principal::Role;
use crate::access::replacement::{Replacement, statement};
use crate::access::token::{Act, Permission, Token};
use crate::base::base64::Base64;
use crate::base::limits::OBJECTION_MAX;
use crate::base::numbers::majority;
use crate::journal::fact::Fact;
use crate::releases::certificate::is_by;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Who};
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
struct Line {
    ids: BTreeSet<String>,
    now: u64,
}

impl Line {
    /// `now` is the wall time at which the replacement was submitted. Every change after that also
    /// counts as recent.
    fn of(state: &State, old: &str, now: u64) -> Self {
        let mut line = Self {
            ids: BTreeSet::from([old.to_owned()]),
            now,
        };
        loop {
            let theirs = state.tokens.values().filter(|token| line.did(&token.made));
            let ids: BTreeSet<String> = theirs.map(|token| token.id.clone()).collect();
            let before = line.ids.len();
            line.ids.extend(ids);
            if line.ids.len() == before {
                return line;
            }
        }
    }

    /// Returns whether a token of this lineage made the change recently.
    fn did(&self, act: &Option<Act>) -> bool {
        let Some(Act { by, wall_ms }) = act else {
            return false;
        };
        let is_theirs = by
            .strip_prefix("token ")
            .is_some_and(|id| self.ids.contains(id));
        is_theirs && self.now < wall_ms.saturating_add(OBJECTION_MAX.0)
    }

    /// Returns whether the token would be valid without this lineage's recent changes.
    fn stands(&self, token: &Token) -> bool {
        let is_ended = token.revoked && !self.did(&token.ended);
        !self.ids.contains(&token.id) && !is_ended && self.now < token.expires_wall_ms
    }
}

impl Apply for ReplaceAdmin {
    fn who(&self) -> Who<'_> {
        Who::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { old, new, .. } = self;
        let line = Line::of(state, old, state.head.clock.wall_ms);
        let admin = |id: &String| {
            let token = state.tokens.get(id);
            token.filter(|token| token.grants == Permission::Role(Role::Admin))
        };
        let goes = admin(old).filter(|token| token.is_valid_at(line.now));
        let goes = goes.ok_or_else(|| Refusal::NoAdmin { id: old.clone() })?;
        if !admin(new).is_some_and(|token| line.stands(token)) {
            return Err(Refusal::NoAdmin { id: new.clone() });
        }
        let tokens = state.tokens.values();
        let others = tokens.filter(|token| line.stands(token) && token.key != goes.key);
        let keys: BTreeSet<&Base64> = others.filter_map(|token| token.key.as_ref()).collect();
        let (needed, signed) = (majority(keys.len()), self.signed_by(state, &keys)?);
        if signed.len() < needed {
            let holder = |key: &Base64| {
                state
                    .tokens
                    .values()
                    .find(|token| token.key.as_ref() == Some(key))
            };
            let by = signed
                .into_iter()
                .filter_map(holder)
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
        state.head.admins_replaced += 1;
        let is_later = |epoch: &u64| *epoch > state.head.identity_epoch;
        let epoch = self.at_epoch.filter(is_later).inspect(|&epoch| {
            let (old, new) = (old.clone(), new.clone());
            context
                .facts
                .push(Fact::AdminReplacementScheduled { old, new, epoch });
        });
        state.head.identity_epoch += u64::from(epoch.is_none());
        state.head.replacements.retain(|known| known.old != *old);
        state.head.replacements.push(Replacement {
            old: old.clone(),
            new: new.clone(),
            epoch: epoch.unwrap_or(state.head.identity_epoch),
            wall_ms: line.now,
        });
        Ok(Reply::Done)
    }
}

/// Carries out the replacements whose identity epoch has started. Runs in the entry that starts the
/// epoch.
pub fn settle(state: &mut State, context: &mut Context<'_>) {
    let now = state.head.identity_epoch;
    let waiting = &mut state.head.replacements;
    let due: Vec<Replacement> = waiting.extract_if(.., |one| one.epoch <= now).collect();
    for Replacement {
        old,
        new,
        epoch,
        wall_ms,
    } in due
    {
        let line = Line::of(state, &old, wall_ms);
        let mut undone = Vec::new();
        for token in state.tokens.values_mut() {
            let id = token.id.clone();
            if line.ids.contains(&id) {
                token.revoked = true;
                undone.extend((id != old).then_some(Fact::TokenRevoked { id }));
            } else if token.revoked && line.did(&token.ended) {
                (token.revoked, token.ended) = (false, None);
                undone.push(Fact::TokenRestored { id });
            }
        }
        context.facts.push(Fact::AdminReplaced { old, new, epoch });
        context.facts.extend(undone);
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
        let replaced = state.head.admins_replaced;
        let message = statement(&cluster.id, &self.old, &self.new, replaced, self.at_epoch);
        let signed = |key: &&&Base64| {
            let mut signatures = self.signatures.iter();
            signatures.any(|one| is_by(key.as_bytes(), message.as_bytes(), one.as_bytes()))
        };
        Ok(keys.iter().filter(signed).copied().collect())
    }
}
