//! Retries a node that failed or was skipped, unless its host was permitted to restart it and has
//! not reported the result.
//!
//! The node normally stages the binary again. An intent is the node's desired state, and a slot is
//! its unit of the `max_unavailable` budget.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Goal, Intent};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Kind;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::plan_start::stage;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{
    bump_revision, progress, transition_node, wrong_node_status, wrong_status,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryNode {
    pub plan: PlanId,
    pub node: NodeName,
}

impl Apply for RetryNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let (id, name) = (self.plan, &self.node);
        let plan = state.plan(id)?;
        if !plan.status.is_rolling_forward() {
            return Err(wrong_status(id, &plan.status, "retry a node"));
        }
        let progress = progress(state, id, name)?;
        let (status, has_rollback_target) = (&progress.status, progress.rollback_target.is_some());
        let node = state.node(name)?;
        // If the node's last intent was to stage, the download may be missing or wrong, so it must
        // stage again.
        let is_past_staging = |intent: &Intent| !matches!(intent.goal, Goal::Stage { .. });
        let is_staged = has_rollback_target && node.intent.as_ref().is_some_and(is_past_staging);
        if !matches!(
            status,
            progress::Status::Failed { .. } | progress::Status::Skipped { .. }
        ) {
            return Err(wrong_node_status(name, status, "be retried"));
        }
        // The host may be restarting the database, and has not reported the result.
        if node.is_past_commit_point() {
            return Err(Refusal::PermitOpen { node: name.clone() });
        }
        // A slot alone does not show that the node is staged, because it may be left from an
        // earlier plan. A drain has nothing to stage.
        let skips_staging = plan.kind == Kind::Drain || (node.slot.is_some() && is_staged);
        transition_node(state, context, id, name, |status| status.retry())?;
        if skips_staging {
            // The node keeps its slot, and waits for the leader to start its update again.
            transition_node(state, context, id, name, |status| status.staged())?;
        } else {
            stage(state, id, name)?;
        }
        bump_revision(state, id)
    }
}
