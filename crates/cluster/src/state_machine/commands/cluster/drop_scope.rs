//! Deletes a scope. Its approvers and rollback preference no longer apply to those nodes.

use aegis_updates_model::base::ids::ScopeName;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::restrictions::lifted_from_scope;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropScope {
    pub name: ScopeName,
}

impl Apply for DropScope {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let scope = self.name.clone();
        let Some(stored) = state.scopes.remove(&scope) else {
            return Err(Refusal::UnknownScope { scope });
        };
        context.facts.push(Fact::ScopeDropped { scope });
        context.record_lifted(lifted_from_scope(&stored, None));
        Ok(Reply::Done)
    }
}
