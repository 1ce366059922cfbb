//! The host did not answer in time, or its `Updated` node is sick: the node has failed.

use serde::{Deserialize, Serialize};

use crate::base::failure::Class;
use crate::base::ids::{Generation, NodeName, PlanId};
use crate::plans::progress;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::edges::{fail, progress, stale, still_so};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Marks a node failed. Its slot, if it holds one, stays. One that moved on since the decision is judged anew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailNode {
    pub plan: PlanId,
    pub node: NodeName,
    pub after: Generation,
    pub class: Class,
    pub detail: String,
    /// The `run` time of the node's last change that the decision saw: one that moved since is judged anew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_run_ms: Option<u64>,
}

impl Apply for FailNode {
    fn who(&self) -> Who<'_> {
        Who::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let failed = self;
        let (plan, name) = (failed.plan, &failed.node);
        still_so(state, plan, name, failed.after)?;
        let progress = progress(state, plan, name)?;
        if failed
            .seen_run_ms
            .is_some_and(|seen_ms| seen_ms != progress.since_run_ms)
        {
            return Err(stale(format!(
                "{name} has made progress since the decision"
            )));
        }
        let status = &progress.status;
        let can_fail = matches!(
            status,
            progress::Status::Pending
                | progress::Status::Staging
                | progress::Status::Updating { .. }
                | progress::Status::Updated
                | progress::Status::RollingBack { .. }
        );
        if !can_fail {
            return Err(stale(format!("{name} is {}", status.name())));
        }
        fail(state, context, plan, name, failed.class, &failed.detail)?;
        Ok(Reply::Done)
    }
}
