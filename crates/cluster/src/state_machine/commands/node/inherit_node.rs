//! Gives a replacement node the scopes and labels of its predecessor.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::label::Label;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, LabelNode, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Precedes the removal of `old`, so that an interrupted replacement lowers no approvals. `new` keeps
/// its own scopes, labels and zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InheritNode {
    pub old: NodeName,
    pub new: NodeName,
}

impl Apply for InheritNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::ManagedState
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { old, new } = self;
        let mut labels = state.node(old)?.labels.clone();
        labels.retain(|key, _| key.as_str() != "zone");
        for own in state.node(new)?.labels() {
            labels.remove(&own.key);
        }
        let set = labels
            .into_iter()
            .map(|(key, value)| Label { key, value })
            .collect();
        let mut reply = LabelNode {
            node: new.clone(),
            set,
            remove: Vec::new(),
        }
        .apply(state, context)?;
        let scopes = state
            .scopes
            .values()
            .filter(|it| it.nodes.contains(old) && !it.nodes.contains(new));
        for mut scope in Vec::from_iter(scopes.cloned()) {
            scope.nodes.insert(new.clone());
            state.scopes.insert(scope.clone());
            context.facts.push(Fact::ScopeKept {
                scope: scope.name,
                nodes: scope.nodes,
                approvers: scope.approvers,
                rollback: scope.rollback,
            });
            reply = Reply::Done;
        }
        Ok(reply)
    }
}
