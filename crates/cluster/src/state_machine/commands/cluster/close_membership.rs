//! Ends the membership change that `OpenMembership` announced. The Raft configuration itself
//! changes in separate entries (`apply_membership`).

use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Change, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::removed_nodes;
use crate::state_machine::state::{Reply, State};

/// Completing a removal deletes the node from the state and from its active plan, so it no longer
/// counts against `max_unavailable`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseMembership {
    /// Whether the change was committed, as opposed to abandoned.
    pub done: bool,
}

impl Apply for CloseMembership {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn is_forwardable(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let done = self.done;
        let Some(change) = state.head.membership.open_change.take() else {
            return Err(Refusal::MembershipNotOpen);
        };
        context.facts.push(Fact::MembershipClosed { done });
        if done {
            remember_demotion(state, &change);
        }
        if let (Change::Remove { node, .. }, true) = (&change, done) {
            removed_nodes::remember(state, node);
            if state.nodes.remove(node).is_some() {
                context.facts.push(Fact::NodeRemoved { node: node.clone() });
            }
            if let Some(id) = state.active_plan_of(node).map(|plan| plan.id) {
                state.plan_mut(id)?.nodes.remove(node);
            }
        }
        Ok(Reply::Done)
    }
}

/// Tracks the members that an operator demoted, so that the leader does not promote them again
/// automatically.
fn remember_demotion(state: &mut State, change: &Change) {
    let (Change::Promote { node } | Change::Demote { node } | Change::Remove { node, .. }) = change
    else {
        return;
    };
    let Some(member) = state.nodes.get(node).map(|node| node.member) else {
        return;
    };
    let demoted = &mut state.head.membership.demoted;
    match change {
        Change::Demote { .. } => demoted.insert(member),
        _ => demoted.remove(&member),
    };
}
