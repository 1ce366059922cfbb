//! Adds nodes to a scope or removes them, and keeps its approvers and rollback preference.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::scopes::Scope;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_scope;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Unlike reading a scope and replacing it, this cannot undo another administrator's change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EditScope {
    pub name: ScopeName,
    pub add: BTreeSet<NodeName>,
    /// May name a node that has left the cluster. A node that is also in `add` is removed.
    pub remove: BTreeSet<NodeName>,
}

impl Apply for EditScope {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let stored = state.scopes.get(&self.name);
        let stored = stored.ok_or_else(|| Refusal::UnknownScope {
            scope: self.name.clone(),
        })?;
        for node in (&self.add | &self.remove).difference(&stored.nodes) {
            // Fails if the node does not exist.
            state.node(node)?;
        }
        let scope = Scope {
            nodes: &(&stored.nodes | &self.add) - &self.remove,
            ..stored.clone()
        };
        if scope.nodes.is_empty() {
            return Err(Refusal::EmptyNodes);
        }
        if scope == *stored {
            return Ok(Reply::Unchanged);
        }
        context.facts.push(Fact::ScopeKept {
            scope: scope.name.clone(),
            nodes: scope.nodes.clone(),
            approvers: scope.approvers.clone(),
            rollback: scope.rollback,
        });
        context.record_lifted(lifted_from_scope(stored, Some(&scope)));
        state.scopes.insert(scope);
        Ok(Reply::Done)
    }
}
