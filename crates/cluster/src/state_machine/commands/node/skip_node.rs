//! Skips a node, so that the plan continues without it.
//!
//! The node keeps any slot until its host reports, because its database may be down. A hard fork is
//! an update whose old and new versions must never run together, so it can skip a node only during
//! a rollback.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{
    bump_revision, progress, transition_node, wrong_node_status, wrong_status,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipNode {
    pub plan: PlanId,
    pub node: NodeName,
}

impl Apply for SkipNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (id, name) = (self.plan, &self.node);
        let plan = state.plan(id)?;
        if !plan.status.is_active() {
            return Err(wrong_status(id, &plan.status, "skip a node"));
        }
        let status = progress(state, id, name)?.status.clone();
        if matches!(status, progress::Status::Skipped { .. }) {
            return Ok(Reply::Unchanged);
        }
        if !plan.may_skip_nodes() {
            return Err(wrong_node_status(
                name,
                &status,
                "be skipped in a hard fork",
            ));
        }
        let is_marked_down = state.node(name)?.marked_down.is_some();
        let default_reason = if is_marked_down {
            "its host is marked down"
        } else {
            "skipped by an operator"
        };
        let reason = context.reason.unwrap_or(default_reason).to_owned();
        let is_abandoned = is_marked_down && plan.status == Status::RollingBack;
        let skipped = match status {
            progress::Status::Updated if is_abandoned => status.skip_rollback(reason),
            _ => status.skip(reason),
        };
        let skipped = skipped.map_err(|_| wrong_node_status(name, &status, "be skipped"))?;
        transition_node(state, context, id, name, |_| Ok(skipped))?;
        if let Some(progress) = state.plan_mut(id)?.nodes.get_mut(name) {
            // An operator who gives a reason may want the node left out even if its host returns.
            progress.is_skipped_while_down = is_marked_down && context.reason.is_none();
        }
        bump_revision(state, id)
    }
}
