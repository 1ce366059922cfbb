//! The leader's next action, computed from the replicated state and its current view of the
//! cluster.
//!
//! `decide` runs the stages below in order, and returns at the first one that yields a command or a
//! leadership transfer (handoff). If none does, it returns the reasons that the plans are waiting.
//!
//! ```text
//!   State + ClusterView
//!            |
//!            v
//!   leader of an opened term? ---- no ----> wait
//!            |
//!            v
//!   work that no plan still wants? -------> RevertNode
//!   host marked down? --------------------> SkipNode, MarkNodeUp
//!   old version no longer accepted? ------> RecordNoReturn
//!            |
//!            v
//!   for each active plan:
//!     too few databases serving? ---------> RecordQuorumLoss
//!     node unhealthy or overdue? ---------> FailNode
//!     host unreachable too long? ---------> HandleUnreachable
//!     otherwise, by status:
//!       InProgress  (rollout)  --+--------> Grant, a leadership transfer
//!       RollingBack (rollback) --+          or RecordHandoffFailure
//!       paused, stopping or blocked: collect the wait reasons
//!            |
//!            v
//!   CA rotation phase complete? ----------> AdvanceCaRotation
//!   automatic rollback or update due? ----> RollBackRevoked, RollNewest
//!   host reachability changed? -----------> RecordUnreachable
//!            |
//!            v
//!           wait
//! ```
//!
//! A `Grant` allows one node to be disrupted. `run_ms` is the replicated clock for deadlines.
//! `decide` keeps nothing between calls, so a new leader needs no recovery procedure.

use super::wait_reasons::Wait;
use super::{automatic, ca_rotation, down_hosts, handover, missing_data, no_return, wait_reasons};
use crate::base::ids::MemberId;
use crate::decision::{housekeeping, paused, rollback, rollout};
use crate::fleet::view::ClusterView;
use crate::plans::plan::{Plan, Status};
use crate::state_machine::commands::Command;
use crate::state_machine::state::State;

/// The result of one call to `decide`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Decision {
    /// The command to append. There is at most one, so that the next decision is based on state
    /// that includes it.
    pub proposal: Option<Command>,
    /// The member to transfer leadership to. The new leader then makes its own decision.
    pub handoff: Option<MemberId>,
    /// The reasons that plans are waiting.
    pub waits: Vec<Wait>,
}

impl Decision {
    pub fn propose(command: Command) -> Self {
        Self {
            proposal: Some(command),
            ..Self::default()
        }
    }

    pub fn wait(waits: Vec<Wait>) -> Self {
        Self {
            waits,
            ..Self::default()
        }
    }
}

/// Returns the leader's next action.
///
/// It acts only once the state includes the opening entry of the current term. Before that, the
/// state may lack entries that earlier leaders committed.
pub fn decide(state: &State, view: &ClusterView) -> Decision {
    if !view.is_leader || !state.head.term.opened || state.head.term.number != view.term {
        return Decision::wait(vec![wait_reasons::not_leading()]);
    }
    if let Some(command) = housekeeping::revert_unwanted(state)
        .or_else(|| down_hosts::next(state, view))
        .or_else(|| no_return::next(state, view))
    {
        return Decision::propose(command);
    }
    let mut waits = Vec::new();
    let has_several_plans = state.active_plans().count() > 1;
    for plan in state.active_plans() {
        let decision = for_plan(state, view, plan);
        if decision.proposal.is_some() || decision.handoff.is_some() {
            return decision;
        }
        waits.extend(decision.waits.into_iter().map(|wait| {
            if has_several_plans {
                wait.for_plan(plan.id)
            } else {
                wait
            }
        }));
    }
    let automatic_plan = || automatic::next(state, view);
    Decision {
        proposal: ca_rotation::next(state, view)
            .or_else(automatic_plan)
            .or_else(|| housekeeping::record_reachability(state, view)),
        ..Decision::wait(waits)
    }
}

/// Returns the reason to record with a proposal that would otherwise be attributed to an operator.
pub fn reason_for(state: &State, proposal: &Command) -> Option<&'static str> {
    let Command::SkipNode(skip) = proposal else {
        return None;
    };
    let node = state.nodes.get(&skip.node)?;
    node.marked_down
        .is_none()
        .then_some(missing_data::SKIP_REASON)
}

/// Returns the next action for one active plan. Handling a failure takes priority over progress.
fn for_plan(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    if let Some(command) = housekeeping::failure_due(state, view, plan)
        .or_else(|| missing_data::skip_stranded(state, view, plan))
    {
        return Decision::propose(command);
    }
    match plan.status {
        Status::InProgress if plan.is_advancing() => match handover::pending_hand_back(state, view)
        {
            Some(wait) => Decision::wait(vec![wait]),
            None => rollout::next(state, view, plan),
        },
        Status::InProgress => Decision::wait(vec![stopping_wait(state, plan)]),
        Status::RollingBack => rollback::next(state, view, plan),
        _ => Decision::wait(vec![paused::wait(state, view, plan)]),
    }
}

/// Explains why a plan in progress starts no more nodes: it is about to roll back, or is being
/// cancelled.
fn stopping_wait(state: &State, plan: &Plan) -> Wait {
    match plan.rollback_notice_until_run_ms {
        Some(until) => {
            wait_reasons::rollback_notice(plan).within(until.saturating_sub(state.run_ms()))
        }
        None => wait_reasons::cancelling(plan),
    }
}
