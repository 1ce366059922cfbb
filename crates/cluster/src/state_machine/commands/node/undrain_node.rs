//! Changes when a drained node returns to load balancer rotation, to end maintenance early or to
//! extend it.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::spec::{DrainExpiry, Kind};
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndrainNode {
    pub node: NodeName,
    /// The delay from now. 0 ends the drain immediately.
    #[serde(default)]
    pub after_ms: u64,
}

impl Apply for UndrainNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        // Fails if the node does not exist.
        state.node(&self.node)?;
        let drain_plan = state.active_plan_of(&self.node);
        let drain_plan = drain_plan.filter(|plan| plan.kind == Kind::Drain);
        let Some((id, revision)) = drain_plan.map(|plan| (plan.id, plan.revision)) else {
            let node = self.node.clone();
            return Err(Refusal::NotDrained { node });
        };
        let after_ms = self.after_ms;
        // An expiry time of 0 has already passed on every clock.
        let expiry_from = |now_ms: u64| match after_ms {
            0 => 0,
            _ => now_ms.saturating_add(after_ms),
        };
        // Set the expiry on both replicated clocks: run time, which nearly stops without a quorum,
        // and wall time.
        let expiry = DrainExpiry {
            run_ms: expiry_from(state.run_ms()),
            wall_ms: expiry_from(state.head.clock.wall_ms),
        };
        let plan = state.plan_mut(id)?;
        plan.drain_expiry = Some(expiry);
        if let Some(reason) = context.reason.filter(|_| after_ms > 0) {
            plan.detail = Some(reason.to_owned());
        }
        let node = self.node.clone();
        context.facts.push(Fact::Undrained {
            plan: id,
            node,
            after_ms,
        });
        Ok(Reply::Plan { id, revision })
    }
}
