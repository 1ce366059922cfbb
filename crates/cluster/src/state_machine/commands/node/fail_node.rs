//! Marks a node of a plan as failed, because its host did not respond in time or its database
//! became unhealthy after the update.
//!
//! A generation identifies one version of the node's desired state. A slot is one unit of the
//! `max_unavailable` budget. Run time (`run_ms`) is the replicated clock that nearly stops without
//! a quorum.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{Generation, NodeName, PlanId};
use aegis_updates_model::plans::progress;
use serde::{Deserialize, Serialize};

use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{check_not_stale, mark_failed, progress, stale_decision};

/// The leader's decision to fail a node.
///
/// The node keeps its slot, because its database may still be down and freeing the slot would let a
/// second one stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailNode {
    pub plan: PlanId,
    pub node: NodeName,
    /// The node's generation when the leader decided.
    #[serde(rename = "after")]
    pub expected_generation: Generation,
    /// The category of the failure.
    pub class: Class,
    pub detail: String,
    /// The run time of the node's last progress when the leader decided. If the node has progressed
    /// since, the command is rejected, so that a stale timeout cannot fail it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "seen_run_ms")]
    pub last_progress_run_ms: Option<u64>,
}

impl Apply for FailNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let command = self;
        let (plan, name) = (command.plan, &command.node);
        check_not_stale(state, plan, name, command.expected_generation)?;
        let progress = progress(state, plan, name)?;
        if command
            .last_progress_run_ms
            .is_some_and(|expected_ms| expected_ms != progress.since_run_ms)
        {
            return Err(stale_decision(format!(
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
            return Err(stale_decision(format!("{name} is {}", status.name())));
        }
        mark_failed(state, context, plan, name, command.class, &command.detail)?;
        Ok(Reply::Done)
    }
}
