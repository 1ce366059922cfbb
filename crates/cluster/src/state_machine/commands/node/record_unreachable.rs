//! Records that a host became unreachable, or reachable again, while a plan had work for its node.
//!
//! The journal records this as `CutOff` and `HeardAgain`, which lets an operator reconstruct a
//! network partition afterwards. Durations use the replicated run clock (`run_ms`), which nearly
//! stops without a quorum.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::progress::Status;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::progress;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordUnreachable {
    pub plan: PlanId,
    pub node: NodeName,
    /// Whether the host is now reachable.
    #[serde(rename = "is_heard")]
    pub is_reachable: bool,
    /// How long the host has already been unreachable. The outage's duration includes this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable_for_ms: Option<u64>,
}

impl Apply for RecordUnreachable {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (plan, node, run_ms) = (self.plan, self.node.clone(), state.run_ms());
        let since = progress(state, plan, &node)?.unreachable_since_run_ms;
        // A hard fork updates all nodes together and cannot proceed without this one, so it has its
        // own failure class.
        let class = if state.plan(plan)?.strategy.hard_fork {
            Class::PartitionRequired
        } else {
            Class::Unreachable
        };
        // Record only a change of reachability.
        let fact = match (since, self.is_reachable) {
            (None, false) => Fact::CutOff { plan, node, class },
            (Some(since), true) => Fact::HeardAgain {
                plan,
                node,
                after_ms: run_ms.saturating_sub(since),
            },
            _ => return Ok(Reply::Unchanged),
        };
        context.facts.push(fact);
        if let Some(progress) = state.plan_mut(plan)?.nodes.get_mut(&self.node) {
            let start_ms = run_ms.saturating_sub(self.unreachable_for_ms.unwrap_or(0));
            progress.unreachable_since_run_ms = (!self.is_reachable).then_some(start_ms);
            // The host could not report its steps, so the outage does not count against a deadline.
            if self.is_reachable && has_deadline(&progress.status) {
                progress.since_run_ms = run_ms;
            }
        }
        Ok(Reply::Done)
    }
}

const fn has_deadline(status: &Status) -> bool {
    matches!(
        status,
        Status::Pending | Status::Staging | Status::Updating { .. } | Status::RollingBack { .. }
    )
}
