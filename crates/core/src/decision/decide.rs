//! One look at state and view: at most one proposal, perhaps a handoff, and every reason to wait.

use crate::base::ids::MemberId;
use crate::decision::waiting::{self, Wait};
use crate::decision::{authority, housekeeping, paused, rollback, rollout, unattended};
use crate::fleet::view::ClusterView;
use crate::plans::plan::{Plan, Status};
use crate::state_machine::commands::Command;
use crate::state_machine::state::State;

/// What the leader does now.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Decision {
    /// One proposal per plan in flight: the next is decided on state that includes this one.
    pub proposal: Option<Command>,
    /// Leadership goes to this member; whoever leads then decides anew.
    pub handoff: Option<MemberId>,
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

/// Decides only on state that includes the first entry of its own term.
pub fn decide(state: &State, view: &ClusterView) -> Decision {
    if !view.leads || !state.head.term.opened || state.head.term.number != view.term {
        return Decision::wait(vec![waiting::not_leading()]);
    }
    if let Some(command) = housekeeping::revert(state) {
        return Decision::propose(command);
    }
    let mut waits = Vec::new();
    let are_several = state.live_plans().count() > 1;
    for plan in state.live_plans() {
        let decision = for_plan(state, view, plan);
        if decision.proposal.is_some() || decision.handoff.is_some() {
            return decision;
        }
        waits.extend(decision.waits.into_iter().map(|wait| match are_several {
            true => wait.of_plan(plan.id),
            false => wait,
        }));
    }
    let unattended = || unattended::next(state, view);
    Decision {
        proposal: authority::next(state, view)
            .or_else(unattended)
            .or_else(|| housekeeping::cut_off(state, view)),
        ..Decision::wait(waits)
    }
}

fn for_plan(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    if let Some(command) = housekeeping::due(state, view, plan) {
        return Decision::propose(command);
    }
    match plan.status {
        Status::InProgress if plan.goes_forward() => rollout::next(state, view, plan),
        Status::InProgress => Decision::wait(vec![stopping(state, plan)]),
        Status::RollingBack => rollback::next(state, view, plan),
        _ => Decision::wait(vec![paused::wait(state, view, plan)]),
    }
}

fn stopping(state: &State, plan: &Plan) -> Wait {
    match plan.notice_until_run_ms {
        Some(until) => waiting::rollback_notice(plan).within(until.saturating_sub(state.run_ms())),
        None => waiting::cancelling(plan),
    }
}
