//! An operator's word for a host that cannot answer.

use serde::{Deserialize, Serialize};

use crate::base::ids::{NodeName, PlanId};
use crate::journal::fact::{Fact, RELEASED};
use crate::plans::progress::{Progress, Status};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::edges::move_node;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Frees a slot whose host cannot answer. It gives a new generation, so that a host that comes back
/// after all does nothing more for the old one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseSlot {
    pub node: NodeName,
    pub host_is_off: bool,
    /// The leader heard the host within `RECONNECT_GRACE`.
    pub heard: bool,
}

impl Apply for ReleaseSlot {
    fn who(&self) -> Who<'_> {
        Who::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (name, host_is_off, heard) = (&self.node, self.host_is_off, self.heard);
        let node = state.node(name)?;
        if node.slot.is_none() {
            return Err(Refusal::NoSlot { node: name.clone() });
        }
        if heard {
            return Err(Refusal::HostHeard { node: name.clone() });
        }
        if !node.open.is_empty() && !host_is_off {
            return Err(Refusal::PermitOpen { node: name.clone() });
        }
        let plan = node.slot.as_ref().map(|slot| slot.plan);
        let untouched = !node.past_boundary();
        let node = state.node_mut(name)?;
        node.generation = node.generation.next();
        node.intent = None;
        node.answered = None;
        node.open.clear();
        node.slot = None;
        context.facts.push(Fact::SlotFreed {
            node: name.clone(),
            how: RELEASED.to_owned(),
        });
        if let Some(plan) = plan.filter(|_| untouched) {
            put_back_untouched(state, context, plan, name)?;
        }
        Ok(Reply::Done)
    }
}

/// Nothing was swapped for this grant, and nobody will say so any more: the node is where it was before it. A plan
/// that goes back would else wait for it.
fn put_back_untouched(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    name: &NodeName,
) -> Result<(), Refusal> {
    let waits = state.plans.get(&plan).is_some_and(|plan| {
        let node = plan.nodes.get(name);
        let updating = |node: &Progress| matches!(node.status, Status::Updating { .. });
        plan.status.is_live() && node.is_some_and(updating)
    });
    if waits {
        move_node(state, context, plan, name, |status| status.return_grant())?;
    }
    Ok(())
}
