//! Frees the slot of a node whose host is unreachable, at an operator's request.
//!
//! A slot is one unit of the `max_unavailable` budget, and normally only the host's own report
//! frees it. If the host holds a permit, it may be stopping its database right now. The operator
//! must then confirm that the host is powered off.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::plans::progress::{Progress, Status};
use serde::{Deserialize, Serialize};

use crate::journal::fact::{Fact, RELEASED};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::transition_node;

/// Also increments the node's generation, so that a host that returns abandons its old work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseSlot {
    pub node: NodeName,
    /// The operator confirms that the host is powered off.
    pub host_is_off: bool,
    /// Whether the leader saw the host within the last `RECONNECT_GRACE`.
    #[serde(rename = "heard")]
    pub is_reachable: bool,
}

impl Apply for ReleaseSlot {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (name, host_is_off, is_reachable) = (&self.node, self.host_is_off, self.is_reachable);
        let node = state.node(name)?;
        if node.slot.is_none() {
            return Err(Refusal::NoSlot { node: name.clone() });
        }
        if is_reachable {
            return Err(Refusal::HostHeard { node: name.clone() });
        }
        if !node.open_permits.is_empty() && !host_is_off {
            return Err(Refusal::PermitOpen { node: name.clone() });
        }
        release(state, context, name)?;
        Ok(Reply::Done)
    }
}

/// Frees the node's slot, and withdraws its intent and permits.
pub(super) fn release(
    state: &mut State,
    context: &mut Context<'_>,
    name: &NodeName,
) -> Result<(), Refusal> {
    let node = state.node_mut(name)?;
    let Some(slot) = node.slot.take() else {
        return Ok(());
    };
    context.facts.push(Fact::SlotFreed {
        node: name.clone(),
        how: RELEASED.to_owned(),
    });
    // The slot is left from an earlier plan. Staging needs none, and nothing would request it again.
    let goal = node.intent.as_ref().map(|intent| &intent.goal);
    let is_staging = matches!(goal, Some(Goal::Stage { .. })) && node.result.is_none();
    if is_staging {
        return Ok(());
    }
    // The commit point is the restart permit. Before it, the binary is unchanged.
    let is_untouched = !node.is_past_commit_point();
    node.generation = node.generation.next();
    node.intent = None;
    node.result = None;
    node.open_permits.clear();
    if is_untouched {
        reset_untouched_node(state, context, slot.plan, name)?;
    }
    Ok(())
}

/// Returns a node that never got a restart permit to the status that it had before it got the slot.
///
/// Its binary was not swapped, but its host can no longer report that. Without this step, a
/// rollback would wait for the node.
fn reset_untouched_node(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    name: &NodeName,
) -> Result<(), Refusal> {
    let is_updating = state.plans.get(&plan).is_some_and(|plan| {
        let node = plan.nodes.get(name);
        let updating = |node: &Progress| matches!(node.status, Status::Updating { .. });
        plan.status.is_active() && node.is_some_and(updating)
    });
    if is_updating {
        transition_node(state, context, plan, name, |status| status.return_grant())?;
    }
    Ok(())
}
