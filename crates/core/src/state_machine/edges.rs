//! Status transitions of plans and their nodes, shared by the commands and `settle`.
//!
//! `transition_node` and `transition_plan` change a status and record the matching journal fact.
//! The helpers at the end build the refusals for invalid transitions and stale decisions.

use super::apply::Context;
use super::no_return;
use super::refusal::Refusal;
use super::state::{Reply, State};
use crate::base::failure::Class;
use crate::base::ids::{Generation, NodeName, PlanId};
use crate::base::text::few;
use crate::journal::fact::Fact;
use crate::plans::plan;
use crate::plans::plan::{Plan, Scope, Turn, WrongStatus};
use crate::plans::progress::{Progress, Status, WrongEdge};
use crate::plans::spec::Kind;

/// Returns a node's progress within a plan.
pub fn progress<'a>(
    state: &'a State,
    plan: PlanId,
    node: &NodeName,
) -> Result<&'a Progress, Refusal> {
    let plan = state.plan(plan)?;
    plan.nodes.get(node).ok_or_else(|| Refusal::NotInPlan {
        plan: plan.id,
        node: node.clone(),
    })
}

/// Applies a transition to a node's status, and records a journal fact if the status changed.
pub fn move_node(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    node: &NodeName,
    edge: impl FnOnce(&Status) -> Result<Status, WrongEdge>,
) -> Result<(), Refusal> {
    let run_ms = state.run_ms();
    let plan = state.plan_mut(plan)?;
    let Some(progress) = plan.nodes.get_mut(node) else {
        return Err(Refusal::NotInPlan {
            plan: plan.id,
            node: node.clone(),
        });
    };
    let to = edge(&progress.status)?;
    let from = progress.status.clone();
    if progress.enter(to.clone(), run_ms) {
        plan.progressed_run_ms = run_ms;
    }
    if to == from {
        return Ok(());
    }
    plan.count_away(node, run_ms);
    let (class, detail) = match &to {
        Status::Failed { class, detail } | Status::NeedsOperator { class, detail } => {
            (Some(*class), Some(detail.clone()))
        }
        Status::Skipped { reason } => (None, Some(reason.clone())),
        _ => (None, None),
    };
    context.facts.push(Fact::NodeStatus {
        plan: plan.id,
        node: node.clone(),
        from: from.name().to_owned(),
        to: to.name().to_owned(),
        class,
        detail,
    });
    Ok(())
}

/// Applies a transition to a plan, and records a journal fact if its status changed.
pub fn move_plan(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    edge: impl FnOnce(&mut Plan) -> Result<(), WrongStatus>,
) -> Result<(), Refusal> {
    let clock = state.head.clock;
    let plan = state.plan_mut(plan)?;
    let (from, had_turned) = (plan.status.clone(), plan.turn.is_some());
    edge(plan).map_err(|wrong| Refusal::WrongStatus {
        plan: plan.id,
        status: wrong.status,
        event: wrong.event,
    })?;
    plan.progressed_run_ms = clock.run_ms;
    if plan.status.is_final() {
        plan.ended_wall_ms = Some(clock.wall_ms);
        plan.end_count(clock.run_ms);
    }
    if plan.status != from {
        let (from, to) = (from.name().to_owned(), plan.status.name().to_owned());
        context.facts.push(Fact::PlanStatus {
            plan: plan.id,
            from,
            to,
            detail: plan.detail.clone(),
        });
    }
    if let Some(turn) = plan.turn.as_ref().filter(|_| !had_turned) {
        let class = turn.class.code().to_owned();
        *state.head.turned.entry(class).or_default() += 1;
    }
    Ok(())
}

/// Starts an automatic rollback.
///
/// Pauses the plan instead if it is past its point of no return, where the old binary may be unable
/// to read the data (I21), or if the rollback would discard client writes (I18).
pub fn turn_by_itself(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    turn: Turn,
    why: String,
) -> Result<(), Refusal> {
    let written = state.plan(id)?.written_since(&turn.scope);
    let written: Vec<&str> = written.into_iter().map(NodeName::as_str).collect();
    let written = few(&written);
    let text = state.stored_text();
    move_plan(state, context, id, |plan| {
        if plan.past_no_return {
            plan.pause(turn.class == Class::QuorumLost)?;
            plan.detail = Some(text.irreversible(why));
            return Ok(());
        }
        if written.is_empty() {
            plan.turn(turn)?;
            plan.detail = Some(why);
            return Ok(());
        }
        plan.pause(turn.class == Class::QuorumLost)?;
        plan.detail = Some(text.rollback_loses_writes(why, written));
        Ok(())
    })
}

/// Starts a rollback of all nodes of an active plan, at an operator's request. If a node has
/// failed, that failure is recorded as the cause.
pub fn turn_by_hand(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
) -> Result<(), Refusal> {
    no_return::check(state, state.plan(id)?)?;
    let nodes = &state.plan(id)?.nodes;
    let failed = nodes.iter().find_map(|(name, node)| match &node.status {
        Status::Failed { class, detail } => Some((*class, format!("{name} failed: {detail}"))),
        _ => None,
    });
    let by_hand = || (Class::ManualRollbackRequested, None);
    let (class, failure) = failed.map_or_else(by_hand, |(class, why)| (class, Some(why)));
    let turn = Turn {
        scope: Scope::All,
        class,
        since_run_ms: state.run_ms(),
    };
    let why = failure.or_else(|| context.reason.map(str::to_owned));
    move_plan(state, context, id, |plan| {
        plan.turn(turn)?;
        (plan.detail, plan.back_by_hand) = (why, true);
        Ok(())
    })
}

/// Marks a node as `Failed`, or as `NeedsOperator` if it was being rolled back.
pub fn fail(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    node: &NodeName,
    class: Class,
    detail: &str,
) -> Result<(), Refusal> {
    let kind = state.plan(plan)?.kind;
    let rolling_back = matches!(
        progress(state, plan, node)?.status,
        Status::RollingBack { .. }
    );
    if rolling_back || kind == Kind::Rollback {
        move_node(state, context, plan, node, |status| {
            status.need_operator(class, detail.to_owned())
        })
    } else {
        move_node(state, context, plan, node, |status| {
            status.fail(class, detail.to_owned())
        })
    }
}

/// Increments the plan's revision after an operator changed it. This invalidates the grants that
/// the leader decided before the change.
pub fn operator_changed(state: &mut State, id: PlanId) -> Result<Reply, Refusal> {
    let plan = state.plan_mut(id)?;
    plan.revision += 1;
    Ok(Reply::Plan {
        id,
        revision: plan.revision,
    })
}

/// Rejects a leader's decision as stale unless the plan is still active and the node is still at
/// generation `after`.
pub fn still_so(
    state: &State,
    plan: PlanId,
    name: &NodeName,
    after: Generation,
) -> Result<(), Refusal> {
    let found = state.plan(plan)?;
    let node = state.node(name)?;
    if !found.status.is_live() {
        return Err(stale(format!("plan {plan} is {}", found.status)));
    }
    if node.generation != after {
        return Err(stale(format!(
            "{name} is at generation {}",
            node.generation
        )));
    }
    Ok(())
}

pub fn stale(detail: String) -> Refusal {
    Refusal::StaleDecision { detail }
}

pub fn wrong(plan: PlanId, status: &plan::Status, event: &str) -> Refusal {
    Refusal::WrongStatus {
        plan,
        status: status.name().to_owned(),
        event: event.to_owned(),
    }
}

pub fn wrong_node(node: &NodeName, status: &Status, event: &str) -> Refusal {
    Refusal::WrongNodeStatus {
        node: node.clone(),
        status: status.name().to_owned(),
        event: event.to_owned(),
    }
}
