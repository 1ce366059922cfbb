//! Creates or changes a scope: a named group of nodes, with its approvers and rollback preference.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::scopes::Scope;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_scope;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Replaces any scope with the same name, except for the restrictions that the caller omitted. The
/// new scope also applies to plans that are already pending.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutScope {
    pub scope: Scope,
    /// Whether the stored approvers take the place of those in `scope`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_approvers: bool,
    /// Whether the stored rollback preference takes the place of the one in `scope`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_rollback: bool,
}

#[cfg(any(test, feature = "testing"))]
impl PutScope {
    /// Returns the command that sets every field of `scope`.
    pub const fn whole(scope: Scope) -> Self {
        Self {
            scope,
            keeps_approvers: false,
            keeps_rollback: false,
        }
    }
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
            ..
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
        let stored = state.scopes.get(name);
        if let Some(stored) = stored {
            // A removed node cannot be listed, and must need its approvers if it joins again.
            let is_removed = |node: &&NodeName| !state.nodes.contains_key(*node);
            let removed_nodes = stored.nodes.iter().filter(is_removed);
            scope.nodes.extend(removed_nodes.cloned());
            if self.keeps_approvers {
                scope.approvers.clone_from(&stored.approvers);
            }
            if self.keeps_rollback {
                scope.rollback = stored.rollback;
            }
        }
        if stored == Some(&scope) {
            return Ok(Reply::Unchanged);
        }
        let lifted = stored.map(|stored| lifted_from_scope(stored, Some(&scope)));
        context.facts.push(Fact::ScopeKept {
            scope: name.clone(),
            nodes: nodes.clone(),
            approvers: scope.approvers.clone(),
            rollback: scope.rollback,
        });
        state.scopes.insert(scope);
        context.record_lifted(lifted.unwrap_or_default());
        Ok(Reply::Done)
    }
}
