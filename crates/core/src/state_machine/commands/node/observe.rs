//! A host's report. Its answer to the newest generation is the only thing that frees a slot.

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

fn entered(
    state: &mut State,
    context: &mut Context<'_>,
    seen: &Observation,
    plan: PlanId,
    step: Step,
) -> Result<(), Refusal> {
    let (node, generation) = (seen.node.clone(), seen.generation);
    // A step of another goal moves nothing; that the host took it is recorded all the same.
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

/// False for a node that the plan has given up on (failed by the leader, skipped): its host still reports.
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
        // It healed, and is taken as a healthy node when its turn comes.
        Answer::Returned { .. } | Answer::Reverted | Answer::Recovered if is_in_hand => {
            move_node(state, context, plan, name, |status| status.return_grant())
        }
        // A rollback that was returned, reverted or found the node healthy is taken again.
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

/// An answer is believed only with the evidence in the same report: healthy, on the wanted digest and version.
fn shows(database: &Database, wanted: Option<Binary>) -> bool {
    wanted.is_some_and(|wanted| database.serves(&wanted))
}

/// SPEC §4: the host answered its newest generation, nothing older runs, and either the database is
/// healthy or it is the sick one we never touched.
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
    // A healthy database that is still kept from traffic is as good as down.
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
