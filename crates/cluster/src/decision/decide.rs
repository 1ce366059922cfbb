//! The leader's next action, computed from the replicated state and its current view of the
//! cluster.
//!
//! `decide` runs the stages below in order, and returns at the first one that yields a command or a
//! leadership transfer. If none does, it returns the reasons that the plans are waiting.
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
//! `decide` keeps nothing between calls, so a new leader needs no recovery procedure.

use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::BlockedGate;
use aegis_updates_model::plans::plan::{Plan, Status};

use super::handover::returning_leader;
use super::{automatic, ca_rotation, down_hosts, missing_data, no_return};
use crate::decision::{housekeeping, rollback, rollout};
use crate::state_machine::commands::Command;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;

/// The result of one call to `decide`.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Decision {
    /// The command to append. There is at most one, so that the next decision is based on state
    /// that includes it.
    pub proposal: Option<Command>,
    /// The member to transfer leadership to. The new leader then makes its own decision.
    pub handoff: Option<MemberId>,
    /// The reasons that plans are waiting. `advice::delays` describes them.
    pub delays: Vec<(PlanId, Delay)>,
}

/// Why an active plan is waiting.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum Delay {
    /// The node has not staged the release yet.
    Staging(NodeName),
    /// The node's host has not finished its current work.
    HostWorking(NodeName),
    /// The node is next, but these safety checks fail.
    Blocked(NodeName, Vec<BlockedGate>),
    /// The next node would cross a breaking change that was declared after the plan's start.
    BreakingChange(Box<Refusal>),
    /// The node did not recover, for this stored reason.
    NeedsOperator(NodeName, String),
    /// The node is becoming the database's primary again.
    HandBack(NodeName),
    /// The plan is about to roll back, or is being cancelled.
    Stopping,
    Paused,
}

impl Decision {
    pub(crate) fn propose(command: Command) -> Self {
        Self {
            proposal: Some(command),
            ..Self::default()
        }
    }

    pub(crate) fn wait(delays: Vec<(PlanId, Delay)>) -> Self {
        Self {
            delays,
            ..Self::default()
        }
    }
}

/// Returns whether this member leads, and its state includes the opening entry of the current term.
/// Before that, the state may lack entries that earlier leaders committed.
pub(crate) fn leads_open_term(state: &State, view: &ClusterView) -> bool {
    view.is_leader && state.head.term.opened && state.head.term.number == view.term
}

/// Returns the leader's next action.
pub fn decide(state: &State, view: &ClusterView) -> Decision {
    if !leads_open_term(state, view) {
        return Decision::default();
    }
    if let Some(command) = housekeeping::revert_unwanted(state)
        .or_else(|| down_hosts::next(state, view))
        .or_else(|| no_return::next(state, view))
    {
        return Decision::propose(command);
    }
    let mut delays = Vec::new();
    for plan in state.active_plans() {
        let decision = for_plan(state, view, plan);
        if decision.proposal.is_some() || decision.handoff.is_some() {
            return decision;
        }
        delays.extend(decision.delays);
    }
    let automatic_plan = || automatic::next(state, view);
    Decision {
        proposal: ca_rotation::next(state, view)
            .or_else(automatic_plan)
            .or_else(|| housekeeping::record_reachability(state, view)),
        ..Decision::wait(delays)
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
    let delay = match plan.status {
        Status::InProgress if plan.is_advancing() => match returning_leader(state, view) {
            Some(name) => Delay::HandBack(name.clone()),
            None => return rollout::next(state, view, plan),
        },
        Status::InProgress => Delay::Stopping,
        Status::RollingBack => return rollback::next(state, view, plan),
        _ => Delay::Paused,
    };
    Decision::wait(vec![(plan.id, delay)])
}
