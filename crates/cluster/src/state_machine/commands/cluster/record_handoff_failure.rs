//! Records a failed handoff, which is the leadership transfer that precedes the update of the
//! leader's own node.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::HANDOFF_TRIES_MAX;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::strategy::OnHandoffFailure;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::pause_plan;

/// The leader's report of one failed attempt.
///
/// The handoff fails for the rest of the term after `HANDOFF_TRIES_MAX` attempts, or immediately if
/// there is no target. Plans with `OnHandoffFailure::Pause` then pause, and the others update the
/// leader's node without a transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordHandoffFailure {
    /// The member that was to become leader, or `None` if no member was eligible.
    pub target: Option<MemberId>,
    pub reason: String,
}

impl Apply for RecordHandoffFailure {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Leader
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { target, reason } = self;
        let term = &mut state.head.term;
        term.handoff_tries += 1;
        term.handoff_failed = target.is_none() || term.handoff_tries >= HANDOFF_TRIES_MAX;
        context.facts.push(Fact::HandoffFailed {
            target: *target,
            reason: reason.clone(),
            tries: term.handoff_tries,
        });
        if term.handoff_failed {
            let should_pause = |plan: &&Plan| {
                plan.status == Status::InProgress
                    && plan.strategy.on_handoff_failure == OnHandoffFailure::Pause
            };
            let plans_to_pause = state
                .active_plans()
                .filter(should_pause)
                .map(|plan| plan.id);
            for id in plans_to_pause.collect::<Vec<_>>() {
                pause_plan(
                    state,
                    context,
                    id,
                    "failed to transfer leadership".to_owned(),
                )?;
            }
        }
        Ok(Reply::Done)
    }
}
