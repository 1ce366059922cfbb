//! Creates or replaces a scope: a named group of nodes, with its approvers and rollback preference.

use aegis_updates_model::scopes::Scope;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_scope;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Replaces any scope with the same name. The new scope also applies to plans that are already
/// pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutScope {
    pub scope: Scope,
}

impl Apply for PutScope {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Scope {
            name,
            nodes,
            approvers,
            rollback,
        } = &self.scope;
        if nodes.is_empty() {
            return Err(Refusal::EmptyNodes);
        }
        for node in nodes {
            // Fails if the node does not exist.
            state.node(node)?;
        }
        // Each approver must be a token with a signing key.
        let has_key = |id: &&String| {
            let token = state.tokens.get(*id);
            token.is_some_and(|token| token.key.is_some())
        };
        if let Some(id) = approvers.iter().find(|id| !has_key(id)) {
            return Err(Refusal::NoApproverToken { id: id.clone() });
        }
        let mut scope = self.scope.clone();
        // A removed node cannot be listed, and must need its approvers if it joins again.
        if let Some(stored) = state.scopes.get(name) {
            scope.nodes.extend(
                stored
                    .nodes
                    .iter()
                    .filter(|it| !state.nodes.contains_key(*it))
                    .cloned(),
            );
        }
        if state.scopes.get(name) == Some(&scope) {
            return Ok(Reply::Unchanged);
        }
        let stored = state.scopes.get(name);
        let lifted = stored.map(|stored| lifted_from_scope(stored, Some(&scope)));
        state.scopes.insert(scope);
        context.facts.push(Fact::ScopeKept {
            scope: name.clone(),
            nodes: nodes.clone(),
            approvers: approvers.clone(),
            rollback: *rollback,
        });
        context.record_lifted(lifted.unwrap_or_default());
        Ok(Reply::Done)
    }
}
