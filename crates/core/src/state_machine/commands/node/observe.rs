//! Applies a host's report: a preflight result, a step, the final result of an intent, or a notice.
//!
//! An intent is the node's desired state, and its generation is a fencing token. Reports for an
//! older generation are rejected, except for notices, so a delayed report cannot complete newer
//! work (I7, I8). Only the result for the newest generation frees the node's slot without an
//! operator.

use crate::base::failure::Class;
use crate::base::ids::{NodeName, PlanId};
use crate::base::version::Cluster;
use crate::fleet::node::{Answered, Cutover, Node};
pub use crate::fleet::observation::Observation as Observe;
use crate::fleet::observation::{Answer, Database, Notice, Observation, Report};
use crate::journal::fact::Fact;
use crate::plans::plan::{self, Plan};
use crate::plans::progress::{Status, Step};
use crate::plans::spec::{Binary, Kind};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::data_checks;
use crate::state_machine::edges::{fail, move_node, move_plan, progress};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

impl Apply for Observation {
    fn since(&self) -> Cluster {
        match self.report {
            Report::Data { .. } => Cluster::SECOND,
            _ => Cluster::FIRST,
        }
    }

    fn who(&self) -> Who<'_> {
        Who::Host(&self.node)
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let seen = self;
        let node = state.node(&seen.node)?;
        if seen.sequence <= node.sequence {
            return Err(Refusal::StaleReport {
                node: seen.node.clone(),
            });
        }
        let notice = matches!(seen.report, Report::Noticed(_));
        if seen.generation > node.generation || (seen.generation < node.generation && !notice) {
            return Err(Refusal::StaleGeneration {
                node: seen.node.clone(),
                newest: node.generation.to_string(),
            });
        }
        let plan = node.intent.as_ref().map(|intent| intent.plan);
        let open = node.answered.is_none();
        let node = state.node_mut(&seen.node)?;
        node.sequence = seen.sequence;
        node.database = seen.database.clone();
        match (&seen.report, plan) {
            (Report::Preflight { rollback_target }, Some(plan)) => {
                let known = state.plan_mut(plan)?.nodes.get_mut(&seen.node);
                if let Some(progress) = known.filter(|_| open) {
                    let (node, running) = (seen.node.clone(), seen.database.clone());
                    context.facts.push(Fact::Preflight {
                        plan,
                        node,
                        running,
                        rollback_target: progress.goes_back_to(rollback_target).clone(),
                    });
                }
            }
            (Report::Entered(step), Some(plan)) if open => {
                entered(state, context, seen, plan, *step)?
            }
            (Report::Stopped, Some(_)) if open => {
                state.node_mut(&seen.node)?.cutover = Some(Cutover::Stopped);
            }
            (Report::Answered { answer, acted }, Some(plan)) => {
                if open {
                    answered(
                        state,
                        context,
                        seen,
                        plan,
                        &Answered {
                            answer: answer.clone(),
                            acted: *acted,
                        },
                    )?;
                }
                free_slot(state, context, &seen.node, *acted)?;
            }
            (Report::Data { notes, pause }, Some(plan)) => {
                data_checks::record(state, context, plan, &seen.node, notes, *pause)?;
            }
            (Report::Noticed(notice), _) => noticed(state, context, &seen.node, notice)?,
            _ => {}
        }
        Ok(Reply::Done)
    }
}

/// Records that the host started a step.
fn entered(
    state: &mut State,
    context: &mut Context<'_>,
    seen: &Observation,
    plan: PlanId,
    step: Step,
) -> Result<(), Refusal> {
    let (node, generation) = (seen.node.clone(), seen.generation);
    // A step that does not fit the node's status belongs to another goal. Record it in the journal,
    // but keep the status.
    let fits = progress(state, plan, &node).is_ok_and(|node| node.status.enter(step).is_ok());
    if fits && in_motion(state, plan, &node) {
        move_node(state, context, plan, &node, |status| status.enter(step))?;
    }
    context.facts.push(Fact::StepEntered {
        plan,
        node,
        generation,
        step,
    });
    Ok(())
}

/// Returns whether the plan is active and still expects reports from the node. A host keeps
/// reporting after its node was failed by the leader or skipped.
fn in_motion(state: &State, plan: PlanId, node: &NodeName) -> bool {
    let live = state
        .plans
        .get(&plan)
        .is_some_and(|plan| plan.status.is_live());
    let moves = |status: &Status| {
        matches!(
            status,
            Status::Pending
                | Status::Staging
                | Status::Updating { .. }
                | Status::RollingBack { .. }
        )
    };
    live && progress(state, plan, node).is_ok_and(|progress| moves(&progress.status))
}

/// Records the host's final result for its generation, and updates the node's status in the plan.
fn answered(
    state: &mut State,
    context: &mut Context<'_>,
    seen: &Observation,
    plan: PlanId,
    answered: &Answered,
) -> Result<(), Refusal> {
    let name = &seen.node;
    let node = state.node_mut(name)?;
    node.answered = Some(answered.clone());
    node.open.clear();
    node.cutover = None;
    let detail = match &answered.answer {
        Answer::Failed {
            step,
            class,
            detail,
        } => Some(format!("{class} in {step}: {detail}")),
        Answer::Returned { reason } => Some(reason.clone()),
        _ => None,
    };
    context.facts.push(Fact::Answered {
        plan,
        node: name.clone(),
        generation: seen.generation,
        answer: answered.answer.name().to_owned(),
        detail,
        database: seen.database.clone(),
    });
    if !in_motion(state, plan, name) {
        return Ok(());
    }
    let status = &progress(state, plan, name)?.status;
    let rolling_back = matches!(status, Status::RollingBack { .. });
    let kind = state.plan(plan)?.kind;
    let (stages, is_in_hand) = (status.staged().is_ok(), status.return_grant().is_ok());
    match &answered.answer {
        Answer::Staged if stages => move_node(state, context, plan, name, |status| status.staged()),
        Answer::AlreadyThere | Answer::Updated { .. } if !rolling_back => {
            arrived(state, context, seen, plan)
        }
        Answer::RolledBack { .. } if is_in_hand && kind == Kind::Rollback => {
            arrived(state, context, seen, plan)
        }
        Answer::RolledBack { .. } if rolling_back => went_back(state, context, seen, plan),
        Answer::Undrained if is_in_hand => {
            move_node(state, context, plan, name, |status| status.updated())
        }
        // The update did not happen. A node that has recovered gets its next grant as a healthy
        // node.
        Answer::Returned { .. } | Answer::Reverted | Answer::Recovered if is_in_hand => {
            move_node(state, context, plan, name, |status| status.return_grant())
        }
        // The leader grants a rollback again if it was returned or reverted, or if the node turned
        // out to be healthy.
        Answer::Returned { .. } | Answer::Reverted if rolling_back => Ok(()),
        Answer::Recovered => Ok(()),
        Answer::Failed { class, detail, .. } => fail(state, context, plan, name, *class, detail),
        Answer::Staged
        | Answer::AlreadyThere
        | Answer::Updated { .. }
        | Answer::RolledBack { .. }
        | Answer::Returned { .. }
        | Answer::Undrained
        | Answer::Reverted => {
            let text = state.stored_text();
            let detail = text.unexpected_response(name, answered.answer.name());
            fail(state, context, plan, name, Class::VersionMismatch, &detail)
        }
    }
}

/// Marks the node as updated if the report confirms the target binary, and fails it otherwise.
fn arrived(
    state: &mut State,
    context: &mut Context<'_>,
    seen: &Observation,
    plan: PlanId,
) -> Result<(), Refusal> {
    let name = &seen.node;
    if shows(&seen.database, state.plan(plan)?.target_of(name)) {
        return move_node(state, context, plan, name, |status| status.updated());
    }
    let detail = state.stored_text().update_unconfirmed();
    fail(state, context, plan, name, Class::HealthGateFailed, &detail)
}

/// Marks the node as rolled back if the report confirms the rollback target, and fails it
/// otherwise.
fn went_back(
    state: &mut State,
    context: &mut Context<'_>,
    seen: &Observation,
    plan: PlanId,
) -> Result<(), Refusal> {
    let name = &seen.node;
    let target = progress(state, plan, name)?.rollback_target.clone();
    if shows(&seen.database, target) {
        return move_node(state, context, plan, name, |status| status.rolled_back());
    }
    let detail = state.stored_text().rollback_unconfirmed();
    fail(state, context, plan, name, Class::HealthGateFailed, &detail)
}

/// Returns whether the database is healthy and runs the expected digest and version.
///
/// A reported success counts only with this evidence in the same report. Otherwise a plan could
/// complete while a node runs the wrong binary (I10).
fn shows(database: &Database, wanted: Option<Binary>) -> bool {
    wanted.is_some_and(|wanted| database.serves(&wanted))
}

/// Frees the node's slot after its host reported the result of the newest generation, so no older
/// work is still running.
///
/// The database must be healthy and in rotation, or be an unhealthy one that the host never
/// touched. In any other case the plan may have left it down, and freeing the slot would let
/// another node go down too (I2).
fn free_slot(
    state: &mut State,
    context: &mut Context<'_>,
    name: &NodeName,
    acted: bool,
) -> Result<(), Refusal> {
    let text = state.stored_text();
    let node = state.node_mut(name)?;
    let Some(slot) = &node.slot else {
        return Ok(());
    };
    let untouched = !acted && node.database.digest == slot.ran;
    // A drained database serves no clients, so it counts as down even if it is healthy.
    let (plan, serves) = (slot.plan, node.database.healthy && !node.database.drained);
    let how = if serves {
        text.slot_freed_healthy()
    } else if untouched && !node.database.healthy {
        text.slot_freed_untouched()
    } else {
        return Ok(());
    };
    node.slot = None;
    context.facts.push(Fact::SlotFreed {
        node: name.clone(),
        how,
    });
    if serves {
        let run_ms = state.run_ms();
        state.plan_mut(plan)?.is_back(name, run_ms);
    }
    Ok(())
}

/// Records an event that the host reported on its own initiative. An external change pauses the
/// node's active plan.
fn noticed(
    state: &mut State,
    context: &mut Context<'_>,
    name: &NodeName,
    notice: &Notice,
) -> Result<(), Refusal> {
    match notice {
        Notice::Changed => {}
        Notice::ActedIsolated { detail } => {
            context.facts.push(Fact::ActedIsolated {
                node: name.clone(),
                detail: detail.clone(),
            });
        }
        Notice::ExternalChange { detail } => {
            let node: &mut Node = state.node_mut(name)?;
            node.drifted = Some(detail.clone());
            context.facts.push(Fact::ExternalChange {
                node: name.clone(),
                detail: detail.clone(),
            });
            let paused = |plan: &&Plan| matches!(plan.status, plan::Status::Paused { .. });
            let live = state.live_plan_of(name).filter(|plan| !paused(plan));
            if let Some(id) = live.map(|plan| plan.id) {
                let detail = state.stored_text().changed_externally(name, detail);
                move_plan(state, context, id, |plan| {
                    plan.pause(plan.notice_until_run_ms.is_some())?;
                    plan.detail = Some(detail);
                    Ok(())
                })?;
            }
        }
    }
    Ok(())
}
