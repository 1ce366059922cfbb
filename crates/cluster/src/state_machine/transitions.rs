//! Changes the status of a plan or of a node within it. The commands use these functions, as does
//! `settle`, which derives the consequences of each log entry.
//!
//! `transition_node` and `transition_plan` change a status and record a `Fact` in the journal. The
//! other functions start rollbacks, mark nodes as failed, and build the `Refusal`s for invalid
//! transitions and stale decisions.
//!
//! `run_ms` is the replicated clock that nearly stops without a quorum. A generation is the version
//! of a node's desired state, and a grant is the leader's decision to disrupt a node.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{Generation, NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::plan;
use aegis_updates_model::plans::plan::{InvalidPlanTransition, Plan, RollbackCause};
use aegis_updates_model::plans::progress::{InvalidNodeTransition, Progress, Status};
use aegis_updates_model::plans::spec::Kind;

use super::apply::Context;
use super::no_return;
use super::refusal::Refusal;
use super::state::{Reply, State};
use crate::journal::fact::Fact;

/// Returns a node's progress within a plan.
pub(crate) fn progress<'a>(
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
pub(crate) fn transition_node(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    node: &NodeName,
    transition: impl FnOnce(&Status) -> Result<Status, InvalidNodeTransition>,
) -> Result<(), Refusal> {
    let run_ms = state.run_ms();
    let plan = state.plan_mut(plan)?;
    let Some(progress) = plan.nodes.get_mut(node) else {
        return Err(Refusal::NotInPlan {
            plan: plan.id,
            node: node.clone(),
        });
    };
    let to = transition(&progress.status)?;
    let from = progress.status.clone();
    // If the node got further than before, restart the plan's progress deadline.
    if progress.enter(to.clone(), run_ms) {
        plan.progressed_run_ms = run_ms;
    }
    if to == from {
        return Ok(());
    }
    plan.track_rotation(node, run_ms);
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
pub(crate) fn transition_plan(
    state: &mut State,
    context: &mut Context<'_>,
    plan: PlanId,
    transition: impl FnOnce(&mut Plan) -> Result<(), InvalidPlanTransition>,
) -> Result<(), Refusal> {
    let clock = state.head.clock;
    let plan = state.plan_mut(plan)?;
    let (from, was_rolling_back) = (plan.status.clone(), plan.rollback.is_some());
    transition(plan).map_err(|wrong_status| Refusal::WrongStatus {
        plan: plan.id,
        status: wrong_status.status,
        event: wrong_status.event,
    })?;
    plan.progressed_run_ms = clock.run_ms;
    if plan.status.is_final() {
        plan.ended_wall_ms = Some(clock.wall_ms);
        plan.finalize_cost(clock.run_ms);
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
    // If this transition started a rollback, count it by cause.
    if let Some(cause) = plan.rollback.as_ref().filter(|_| !was_rolling_back) {
        let class = cause.class.code().to_owned();
        *state.head.rollback_counts.entry(class).or_default() += 1;
    }
    Ok(())
}

/// Pauses a plan for a reason other than a loss of quorum.
pub(crate) fn pause_plan(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    why: String,
) -> Result<(), Refusal> {
    transition_plan(state, context, id, |plan| {
        plan.pause(false)?;
        plan.detail = Some(why);
        Ok(())
    })
}

/// Pauses a plan for a loss or for failing statements. A node that fails meanwhile is still rolled
/// back, because a release that raises such an alarm is the most likely one to fail (R23).
pub(crate) fn pause_for_alarm(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    why: String,
) -> Result<(), Refusal> {
    pause_plan(state, context, id, why)?;
    state.plan_mut(id)?.is_paused_for_alarm = true;
    Ok(())
}

/// Starts an automatic rollback.
///
/// Pauses the plan instead if the rollback would discard client writes. It also pauses if a node
/// may have started an irreversible release, because the old binary may be unable to read the data.
pub(crate) fn begin_automatic_rollback(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    cause: RollbackCause,
    why: String,
) -> Result<(), Refusal> {
    let nodes_with_writes = state.plan(id)?.nodes_losing_writes(&cause.scope);
    let nodes_with_writes: Vec<&str> = nodes_with_writes
        .into_iter()
        .map(NodeName::as_str)
        .collect();
    let nodes_with_writes = format_names(&nodes_with_writes);
    transition_plan(state, context, id, |plan| {
        if plan.past_point_of_no_return {
            // The argument records whether a quorum loss caused the pause.
            plan.pause(cause.class == Class::QuorumLost)?;
            plan.detail = Some(format!(
                "{why}; cannot roll back because the release is irreversible"
            ));
            return Ok(());
        }
        if nodes_with_writes.is_empty() {
            plan.rollback(cause)?;
            plan.detail = Some(why);
            return Ok(());
        }
        plan.pause(cause.class == Class::QuorumLost)?;
        plan.detail = Some(format!(
            "{why}; a rollback would discard the writes made on {nodes_with_writes} since the update"
        ));
        Ok(())
    })
}

/// Starts a rollback of all nodes of an active plan, at an operator's request. If a node has
/// failed, that failure is recorded as the cause.
pub(crate) fn begin_manual_rollback(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
) -> Result<(), Refusal> {
    // Fails if a node may already have started an irreversible release.
    no_return::check(state, state.plan(id)?)?;
    let nodes = &state.plan(id)?.nodes;
    let failed = nodes.iter().find_map(|(name, node)| match &node.status {
        Status::Failed { class, detail } => Some((*class, format!("{name} failed: {detail}"))),
        _ => None,
    });
    let manual = || (Class::ManualRollbackRequested, None);
    let (class, failure) = failed.map_or_else(manual, |(class, why)| (class, Some(why)));
    let cause = RollbackCause::all_nodes(class, state.run_ms());
    let why = failure.or_else(|| context.reason.map(str::to_owned));
    transition_plan(state, context, id, |plan| {
        plan.rollback(cause)?;
        (plan.detail, plan.is_manual_rollback) = (why, true);
        Ok(())
    })
}

/// Marks a node as `Failed`, or as `NeedsOperator` if it was being rolled back or belongs to a
/// rollback plan.
pub(crate) fn mark_failed(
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
        transition_node(state, context, plan, node, |status| {
            status.need_operator(class, detail.to_owned())
        })
    } else {
        transition_node(state, context, plan, node, |status| {
            status.fail(class, detail.to_owned())
        })
    }
}

/// Increments the plan's revision after an operator changed it. This invalidates the grants that
/// the leader decided before the change.
pub(crate) fn bump_revision(state: &mut State, id: PlanId) -> Result<Reply, Refusal> {
    let plan = state.plan_mut(id)?;
    plan.revision += 1;
    Ok(Reply::Plan {
        id,
        revision: plan.revision,
    })
}

/// Rejects a leader's decision as stale unless the plan is still active and the node is still at
/// `expected_generation`.
pub(crate) fn check_not_stale(
    state: &State,
    plan: PlanId,
    name: &NodeName,
    expected_generation: Generation,
) -> Result<(), Refusal> {
    let current_plan = state.plan(plan)?;
    let node = state.node(name)?;
    if !current_plan.status.is_active() {
        return Err(stale_decision(format!(
            "plan {plan} is {}",
            current_plan.status
        )));
    }
    if node.generation != expected_generation {
        return Err(stale_decision(format!(
            "{name} is at generation {}",
            node.generation
        )));
    }
    Ok(())
}

pub(crate) fn stale_decision(detail: String) -> Refusal {
    Refusal::StaleDecision { detail }
}

pub fn wrong_status(plan: PlanId, status: &plan::Status, event: &str) -> Refusal {
    Refusal::WrongStatus {
        plan,
        status: status.name().to_owned(),
        event: event.to_owned(),
    }
}

pub(crate) fn wrong_node_status(node: &NodeName, status: &Status, event: &str) -> Refusal {
    Refusal::WrongNodeStatus {
        node: node.clone(),
        status: status.name().to_owned(),
        event: event.to_owned(),
    }
}
