//! Skips a node, so that the plan continues without it.
//!
//! The node keeps any slot until its host reports, because its database may be down. A hard fork
//! cannot skip a node, except in a rollback, because the node would run the old version beside the
//! new one.

use serde::{Deserialize, Serialize};

use crate::base::ids::{NodeName, PlanId};
use crate::plans::progress;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::edges::{move_node, operator_changed, progress, wrong, wrong_node};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipNode {
    pub plan: PlanId,
    pub node: NodeName,
}

impl Apply for SkipNode {
    fn who(&self) -> Who<'_> {
        Who::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (id, name) = (self.plan, &self.node);
        let plan = state.plan(id)?;
        if !plan.status.is_live() {
            return Err(wrong(id, &plan.status, "skip a node"));
        }
        let status = progress(state, id, name)?.status.clone();
        if matches!(status, progress::Status::Skipped { .. }) {
            return Ok(Reply::Unchanged);
        }
        if !plan.may_leave_behind() {
            return Err(wrong_node(name, &status, "be skipped in a hard fork"));
        }
        let reason = context
            .reason
            .unwrap_or("skipped by an operator")
            .to_owned();
        if status.skip(reason.clone()).is_err() {
            return Err(wrong_node(name, &status, "be skipped"));
        }
        move_node(state, context, id, name, |status| status.skip(reason))?;
        operator_changed(state, id)
    }
}
