//! Applies a host's report on its node: progress, the final result of an intent, findings of the
//! data-loss checks, or an unsolicited notice.
//!
//! An intent is the node's desired state, and its generation is a fencing token. Reports for an
//! older generation are rejected, except for notices, so a delayed report cannot complete newer
//! work. Only the result for the newest generation frees the node's slot without an operator.
//!
//! A grant is the leader's decision to disrupt the node; a host returns it if it cannot proceed.
//! Staging fetches and verifies the binary. Invariants such as I10 are defined in
//! `docs/internals/invariants.md`.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::node::{Cutover, Node, ReportedResult};
pub use aegis_updates_model::fleet::observation::Observation as Observe;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Report,
};
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::plan::{self, Plan};
use aegis_updates_model::plans::progress::{Status, Step};
use aegis_updates_model::plans::spec::{Binary, Kind};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, ClearDrift, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::transitions::{mark_failed, progress, transition_node, transition_plan};
use crate::state_machine::{data_checks, quarantine, statements};

impl Apply for Observation {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Host(&self.node)
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let observation = self;
        let node = state.node(&observation.node)?;
        // Reject a report that is out of order or for another generation.
        if observation.sequence <= node.sequence {
            return Err(Refusal::StaleReport {
                node: observation.node.clone(),
            });
        }
        let is_notice = matches!(observation.report, Report::Noticed(_));
        if observation.generation > node.generation
            || (observation.generation < node.generation && !is_notice)
        {
            return Err(Refusal::StaleGeneration {
                node: observation.node.clone(),
                newest: node.generation.to_string(),
            });
        }
        // Every report refreshes the database's status. The rest depends on its kind.
        let plan = node.intent.as_ref().map(|intent| intent.plan);
        let awaits_result = node.result.is_none();
        let running = observation.database.digest;
        let runs_same_binary = running.is_some() && running == node.database.digest;
        let node = state.node_mut(&observation.node)?;
        node.sequence = observation.sequence;
        node.database = observation.database.clone();
        match (&observation.report, plan) {
            // Before the update, the host names the binary that a rollback would restore.
            (Report::Preflight { rollback_target }, Some(plan)) => {
                let plan_entry = state.plan_mut(plan)?.nodes.get_mut(&observation.node);
                if let Some(progress) = plan_entry.filter(|_| awaits_result) {
                    let (node, running) = (observation.node.clone(), observation.database.clone());
                    context.facts.push(Fact::Preflight {
                        plan,
                        node,
                        running,
                        rollback_target: progress.record_rollback_target(rollback_target).clone(),
                    });
                }
            }
            (Report::Entered(step), Some(plan)) if awaits_result => {
                record_step(state, context, observation, plan, *step)?
            }
            // In a hard fork, every database must have stopped before the first one starts.
            (Report::Stopped, Some(_)) if awaits_result => {
                state.node_mut(&observation.node)?.cutover = Some(Cutover::Stopped);
            }
            (
                Report::Finished {
                    outcome: intent_result,
                    used_restart_permit: did_use_restart_permit,
                },
                Some(plan),
            ) => {
                if awaits_result {
                    record_result(
                        state,
                        context,
                        observation,
                        plan,
                        &ReportedResult {
                            outcome: intent_result.clone(),
                            used_restart_permit: *did_use_restart_permit,
                        },
                    )?;
                }
                free_slot(state, context, &observation.node, *did_use_restart_permit)?;
            }
            (
                Report::Data {
                    notes,
                    kinds,
                    pause,
                },
                Some(plan),
            ) => {
                record_outlook(state, observation, plan)?;
                let findings = NodeFinding::join(notes, kinds);
                data_checks::record(state, context, plan, &observation.node, findings, *pause)?;
            }
            (Report::Statements(judgement), Some(plan)) => {
                statements::record(state, plan, &observation.node, *judgement)?;
            }
            (Report::SteppedAside, Some(plan)) if awaits_result => {
                quarantine::spare_release(state.plan_mut(plan)?);
            }
            (Report::Noticed(notice), _) => {
                record_notice(state, context, &observation.node, notice, runs_same_binary)?
            }
            _ => {}
        }
        Ok(Reply::Done)
    }
}

/// Data notes accumulate, so their most severe outlook stays. A failure replaces the outlook.
fn record_outlook(state: &mut State, observation: &Observation, id: PlanId) -> Result<(), Refusal> {
    if let Some(progress) = state.plan_mut(id)?.nodes.get_mut(&observation.node) {
        progress.outlook = match observation.report {
            Report::Data { .. } => progress.outlook.max(observation.outlook),
            _ => observation.outlook,
        };
    }
    Ok(())
}

/// Records that the host started a step.
fn record_step(
    state: &mut State,
    context: &mut Context<'_>,
    observation: &Observation,
    plan: PlanId,
    step: Step,
) -> Result<(), Refusal> {
    let (node, generation) = (observation.node.clone(), observation.generation);
    // A step that does not fit the node's status belongs to another goal. Record it in the journal,
    // but keep the status.
    let is_valid_step =
        progress(state, plan, &node).is_ok_and(|node| node.status.enter(step).is_ok());
    if is_valid_step && expects_reports(state, plan, &node) {
        transition_node(state, context, plan, &node, |status| status.enter(step))?;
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
fn expects_reports(state: &State, plan: PlanId, node: &NodeName) -> bool {
    let is_active = state
        .plans
        .get(&plan)
        .is_some_and(|plan| plan.status.is_active());
    let is_unfinished = |status: &Status| {
        matches!(
            status,
            Status::Pending
                | Status::Staging
                | Status::Updating { .. }
                | Status::RollingBack { .. }
        )
    };
    is_active && progress(state, plan, node).is_ok_and(|progress| is_unfinished(&progress.status))
}

/// Records the host's final result for its generation, and updates the node's status in the plan.
fn record_result(
    state: &mut State,
    context: &mut Context<'_>,
    observation: &Observation,
    plan: PlanId,
    reported: &ReportedResult,
) -> Result<(), Refusal> {
    let name = &observation.node;
    let node = state.node_mut(name)?;
    node.result = Some(reported.clone());
    node.open_permits.clear();
    node.cutover = None;
    let detail = match &reported.outcome {
        IntentResult::Failed {
            step,
            class,
            detail,
        } => Some(format!("{class} in {step}: {detail}")),
        IntentResult::GrantReturned { reason } => Some(reason.clone()),
        _ => None,
    };
    context.facts.push(Fact::Answered {
        plan,
        node: name.clone(),
        generation: observation.generation,
        answer: reported.outcome.name().to_owned(),
        detail,
        database: observation.database.clone(),
    });
    if !expects_reports(state, plan, name) {
        return Ok(());
    }
    let status = &progress(state, plan, name)?.status;
    let rolling_back = matches!(status, Status::RollingBack { .. });
    let kind = state.plan(plan)?.kind;
    // The transitions are only tested here: is the node staging, or has it been granted an update?
    let (is_staging, is_in_progress) = (status.staged().is_ok(), status.return_grant().is_ok());
    match &reported.outcome {
        IntentResult::Staged if is_staging => {
            transition_node(state, context, plan, name, |status| status.staged())
        }
        IntentResult::AlreadyOnTarget | IntentResult::Updated { .. } if !rolling_back => {
            confirm_update(state, context, observation, plan)
        }
        IntentResult::RolledBack { .. } if is_in_progress && kind == Kind::Rollback => {
            confirm_update(state, context, observation, plan)
        }
        IntentResult::RolledBack { .. } if rolling_back => {
            confirm_rollback(state, context, observation, plan)
        }
        IntentResult::Undrained if is_in_progress => {
            transition_node(state, context, plan, name, |status| status.updated())
        }
        // The update did not happen. A node that has recovered gets its next grant as a healthy
        // node.
        IntentResult::GrantReturned { .. } | IntentResult::Reverted | IntentResult::Recovered
            if is_in_progress =>
        {
            transition_node(state, context, plan, name, |status| status.return_grant())
        }
        // The leader grants a rollback again if it was returned or reverted, or if the node turned
        // out to be healthy.
        IntentResult::GrantReturned { .. } | IntentResult::Reverted if rolling_back => Ok(()),
        IntentResult::Recovered => Ok(()),
        IntentResult::Failed { class, detail, .. } => {
            record_outlook(state, observation, plan)?;
            mark_failed(state, context, plan, name, *class, detail)
        }
        // Any other result does not match the work that the node was given.
        IntentResult::Staged
        | IntentResult::AlreadyOnTarget
        | IntentResult::Updated { .. }
        | IntentResult::RolledBack { .. }
        | IntentResult::GrantReturned { .. }
        | IntentResult::Undrained
        | IntentResult::Reverted => {
            let detail = format!(
                "{name} reported `{}`, which does not match the requested action",
                reported.outcome.name()
            );
            mark_failed(state, context, plan, name, Class::VersionMismatch, &detail)
        }
    }
}

/// Marks the node as updated if the report confirms the target binary, and fails it otherwise.
fn confirm_update(
    state: &mut State,
    context: &mut Context<'_>,
    observation: &Observation,
    plan: PlanId,
) -> Result<(), Refusal> {
    let name = &observation.node;
    if serves_binary(&observation.database, state.plan(plan)?.target_of(name)) {
        clear_drift(state, context, name, plan)?;
        return transition_node(state, context, plan, name, |status| status.updated());
    }
    let detail =
        "the database is unhealthy or is not running the target binary and version".to_owned();
    mark_failed(state, context, plan, name, Class::HealthGateFailed, &detail)
}

/// Clears the drift of a node that the plan has verified on its installed binary. The plan has
/// replaced the change, or the operator has consented to it, so `node accept` would add nothing.
fn clear_drift(
    state: &mut State,
    context: &mut Context<'_>,
    name: &NodeName,
    plan: PlanId,
) -> Result<(), Refusal> {
    let database = &state.node(name)?.database;
    let plan = state.plan(plan)?;
    let is_settled = chooses_binary(plan) || accepts_drift(plan);
    if is_settled && database.installed == database.digest {
        ClearDrift { node: name.clone() }.apply(state, context)?;
    }
    Ok(())
}

/// Returns whether the plan determines which binary its nodes run, whereas a restart keeps any
/// that it finds.
const fn chooses_binary(plan: &Plan) -> bool {
    matches!(plan.kind, Kind::Update | Kind::Rollback)
}

/// Returns whether the plan's `allow_drift` takes the place of `node accept`.
const fn accepts_drift(plan: &Plan) -> bool {
    // A rollback plan only inherits the flag from its update, and a drain installs nothing.
    plan.strategy.allow_drift && matches!(plan.kind, Kind::Update | Kind::Restart)
}

/// Returns whether the plan's `allow_drift` covers a change that the node reports now.
///
/// If a script replaces the binary and starts a plan at once, the host notices the change only after
/// the plan has started. It reports the change before its preflight, which uses a newer probe.
fn covers_late_drift(plan: &Plan, name: &NodeName) -> bool {
    let progress = plan.nodes.get(name);
    accepts_drift(plan) && progress.is_some_and(|it| it.rollback_target.is_none())
}

/// Marks the node as rolled back if the report confirms the rollback target, and fails it
/// otherwise.
fn confirm_rollback(
    state: &mut State,
    context: &mut Context<'_>,
    observation: &Observation,
    plan: PlanId,
) -> Result<(), Refusal> {
    let name = &observation.node;
    let target = progress(state, plan, name)?.rollback_target.clone();
    if serves_binary(&observation.database, target) {
        if chooses_binary(state.plan(plan)?) {
            clear_drift(state, context, name, plan)?;
        }
        return transition_node(state, context, plan, name, |status| status.rolled_back());
    }
    let detail =
        "the database is unhealthy or is not running the previous binary and version".to_owned();
    mark_failed(state, context, plan, name, Class::HealthGateFailed, &detail)
}

/// Returns whether the database is healthy and runs the expected digest and version.
///
/// A reported success counts only with this evidence in the same report. Otherwise a plan could
/// complete while a node runs the wrong binary (I10).
fn serves_binary(database: &Database, expected: Option<Binary>) -> bool {
    expected.is_some_and(|expected| database.serves(&expected))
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
    used_restart_permit: bool,
) -> Result<(), Refusal> {
    let node = state.node_mut(name)?;
    let Some(slot) = &node.slot else {
        return Ok(());
    };
    let is_untouched = !used_restart_permit && node.database.digest == slot.initial_digest;
    // A drained database serves no clients, so it counts as down even if it is healthy.
    let (plan, is_serving) = (slot.plan, node.database.healthy && !node.database.drained);
    let reason = if is_serving {
        "the host responded and the database is healthy".to_owned()
    } else if is_untouched && !node.database.healthy {
        "the host responded and did not change the database".to_owned()
    } else {
        return Ok(());
    };
    node.slot = None;
    context.facts.push(Fact::SlotFreed {
        node: name.clone(),
        how: reason,
    });
    if is_serving {
        let run_ms = state.run_ms();
        state.plan_mut(plan)?.record_back_in_rotation(name, run_ms);
    }
    Ok(())
}

/// Records an event that the host reported on its own initiative. An external change or a loss of
/// data pauses the node's active plan, unless its `allow_drift` covers the change.
fn record_notice(
    state: &mut State,
    context: &mut Context<'_>,
    name: &NodeName,
    notice: &Notice,
    runs_same_binary: bool,
) -> Result<(), Refusal> {
    match notice {
        // Only the database's status changed, and the caller has stored it.
        Notice::Changed => {}
        Notice::DataLost(loss) => data_checks::record_loss(state, context, name, loss)?,
        Notice::Exited(exit) => data_checks::record_unsaved_exit(state, name, *exit)?,
        // The host acted on its own, without a quorum or outside any plan.
        Notice::ActedIsolated { detail } => {
            context.facts.push(Fact::ActedIsolated {
                node: name.clone(),
                detail: detail.clone(),
            });
        }
        Notice::ExternalChange { detail } => {
            let node: &mut Node = state.node_mut(name)?;
            node.drift = Some(detail.clone());
            context.facts.push(Fact::ExternalChange {
                node: name.clone(),
                detail: detail.clone(),
            });
            let is_paused = |plan: &Plan| matches!(plan.status, plan::Status::Paused { .. });
            // An automatic rollback would overwrite the change, so this replaces a pause that allows one.
            let must_pause = |plan: &&Plan| !is_paused(plan) || plan.is_paused_for_alarm;
            // The plan was validated against the running binary, and could downgrade another one.
            let is_covered = |plan| runs_same_binary && covers_late_drift(plan, name);
            let running_plan = state.active_plan_of(name).filter(must_pause);
            if let Some(id) = running_plan.filter(|it| !is_covered(it)).map(|it| it.id) {
                let detail = format!("{name} was changed outside aegis-updates: {detail}");
                transition_plan(state, context, id, |plan| {
                    if !is_paused(plan) {
                        // A pending rollback notice means that quorum was lost.
                        plan.pause(plan.rollback_notice_until_run_ms.is_some())?;
                    }
                    plan.is_paused_for_alarm = false;
                    plan.detail = Some(detail);
                    Ok(())
                })?;
            }
        }
    }
    Ok(())
}
