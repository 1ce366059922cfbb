//! Dispatches the host's current work (the intent that the leader assigned) to its step, and
//! implements the transitions that all steps share.
//!
//! The steps are in `staging`, `drain`, `swap` and `verify`, and `failure` ends work that has failed.
//! A step consists of parts (see `part`), each of which usually runs one effect, an operation on the
//! host. The result with which the work ends is its *answer*. To *revert* is to return the node to
//! rotation unchanged, which is possible until the new binary is renamed into place.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::{Goal, Intent, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin, Report};
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::{Phase, Work};
use super::part::{Part, Progress};
use super::permits::PermitStatus;
use super::{
    binaries, data_loss, drain, failure, fallback, fence, permits, probes, reports, revert,
    staging, swap, verify,
};

/// Makes one transition in the current phase, or cleans up if there is no unfinished work.
pub(super) fn drive_work(context: &mut StepContext) -> Flow {
    let Some(probe) = context.memory.probe.clone() else {
        return Flow::Wait;
    };
    let Some(work) = context.ledger.work.clone() else {
        return revert::clean_up(context, &probe);
    };
    match &work.phase {
        Phase::Accepted => drive_accepted(context, &work, &probe),
        Phase::At(step) => drive_step(context, *step, &work, &probe),
        Phase::Reverting(answer) => revert::drive_revert(context, &work, answer.as_ref(), &probe),
        Phase::Answered { .. } => revert::clean_up(context, &probe),
    }
}

fn drive_step(context: &mut StepContext, step: Step, work: &Work, probe: &HealthProbe) -> Flow {
    if let Some(flow) = fence::drive_last_attempt(context, work, step) {
        return flow;
    }
    match step {
        Step::Staging => staging::drive_staging(context, work, probe),
        Step::Draining => drain::drive_draining(context, work, probe),
        Step::Drained => drain::drive_drained(context),
        Step::Flushing => drain::drive_flushing(context, work, probe),
        Step::BackingUp => drain::drive_backing_up(context, work, probe),
        Step::Swapping => swap::drive_swapping(context, work, probe),
        Step::Restarting => swap::drive_restarting(context, work, probe),
        // The release is not judged while an operator keeps the database stopped.
        Step::Verifying | Step::Rejoining | Step::Soaking
            if context.ledger.is_stopped_on_request() =>
        {
            Flow::Wait
        }
        Step::Verifying => verify::drive_verifying(context, work, probe),
        Step::Rejoining => verify::drive_rejoining(context, work, probe),
        Step::Soaking => verify::drive_soaking(context, work, probe),
    }
}

/// Starts work that was just accepted. Anything that disrupts the node first needs a drain
/// permit.
fn drive_accepted(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let is_active = permits::is_plan_active(context);
    match &work.intent.goal {
        Goal::Revert => revert::revert_and_answer(context, IntentResult::Reverted),
        Goal::Stage { .. } if is_active => enter(context, Step::Staging),
        Goal::Update { .. } | Goal::Drain if is_active => request_drain(context, work),
        // A database that is down may be rolled back even after its plan has ended.
        Goal::Rollback { .. } if is_active || probe.is_down() => request_drain(context, work),
        // The plan has ended, but only a result frees the slot or lets the next plan take it over.
        _ if holds_slot(context, probe) => {
            let detail = "the plan ended before this host began its work".to_owned();
            failure::fail(context, Step::Staging, Class::StagingFailed, detail)
        }
        // The plan ended while this host was unreachable. Do not disrupt the database for it.
        Goal::Stage { .. } | Goal::Update { .. } | Goal::Rollback { .. } | Goal::Drain => {
            revert::clean_up(context, probe)
        }
    }
}

/// Whether the leader still counts the node against its limit on unavailable nodes (a slot), because
/// of an earlier plan.
fn holds_slot(context: &StepContext, probe: &HealthProbe) -> bool {
    context.ledger.data.missing_data.is_some()
        || is_still_assigned_staging(context)
        || serves_with_open_permit(context, probe)
}

/// Whether the node is back in rotation while the restart permit of superseded work is still open.
/// The leader cannot revert such a node.
fn serves_with_open_permit(context: &StepContext, probe: &HealthProbe) -> bool {
    let applied = context.memory.applied.iter();
    let mut permits = applied.flat_map(|it| &it.open_permits);
    context.ledger.rotation.ready
        && probe.database.healthy
        && !probe.database.drained
        && permits.any(|permit| permit.kind == PermitKind::Restart)
}

/// Whether the cluster still assigns staging work. A plan that ends withdraws that work, except from
/// a node that holds a slot.
fn is_still_assigned_staging(context: &StepContext) -> bool {
    let intent = context
        .memory
        .applied
        .as_ref()
        .and_then(|it| it.intent.as_ref());
    intent.is_some_and(|it| {
        it.generation == context.ledger.newest_generation && matches!(it.goal, Goal::Stage { .. })
    })
}

/// Checks that the disruption is still needed and safe, prepares the binaries, and then
/// requests the drain permit.
fn request_drain(context: &mut StepContext, work: &Work) -> Flow {
    let Some(probe) = probes::recent_probe(context) else {
        return Flow::Wait;
    };
    if let Some(answer) = answer_if_satisfied(context, &work.intent, &probe) {
        return revert::revert_and_answer(context, answer);
    }
    if let Some((class, detail)) = find_obstacle(context, work, &probe) {
        return failure::fail(context, Step::Draining, class, detail);
    }
    if let Some(target) = work.intent.goal.target_binary()
        && let Some(flow) = fallback::refuse_old_version(context, work, Step::Draining, target)
    {
        return flow;
    }
    if !work.is_rollback()
        && let Some(flow) = drain::prepare_files(context, work, &probe)
    {
        return flow;
    }
    match permits::poll_permit(context, PermitKind::Drain) {
        PermitStatus::Granted { .. } => {
            fallback::record_working_binary(context, work);
            enter(context, Step::Draining)
        }
        PermitStatus::Waiting => Flow::Wait,
        PermitStatus::Expired { reason } => {
            revert::revert_and_answer(context, IntentResult::GrantReturned { reason })
        }
    }
}

/// Returns why the node must not be drained, if there is a reason.
fn find_obstacle(
    context: &StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<(Class, String)> {
    let goal = &work.intent.goal;
    // The process manager would not start the installed file, because a link has moved since staging.
    // That never blocks a plan's own rollback.
    if let (Goal::Update { .. }, Some(detail)) = (goal, &probe.manager.other_program) {
        return Some((Class::DrainFailed, detail.clone()));
    }
    // The daemon cannot read the database's health. It could not verify the next process either, so
    // the node would not return to rotation.
    if *goal != Goal::Drain && probes::serves_unobserved(context, probe) {
        return Some((Class::DrainFailed, probe.describe()));
    }
    if let Goal::Rollback { target, .. } = goal
        && data_loss::rollback_loses_writes(context, target.digest)
    {
        let detail =
            "a rollback would discard data that clients wrote to this node since the update";
        return Some((Class::ApplyFailed, detail.to_owned()));
    }
    None
}

/// Moves the work to the start of `step` and reports it.
pub(super) fn enter(context: &mut StepContext, step: Step) -> Flow {
    // Record the installation when the restart begins, and not only when the swap returns. The
    // swap's result may have been lost in a crash, or the binary may have been installed
    // already.
    if step == Step::Restarting
        && let Some(target) = context.work().and_then(Work::target_digest)
    {
        binaries::record_irreversible_install(context, target);
        data_loss::record_data_copy(context);
    }
    let now_ms = context.now.ms;
    context.update_work(|work| {
        work.phase = Phase::At(step);
        work.since_ms = now_ms;
        work.progress = Progress::at(Part::FIRST);
    });
    if step == Step::Verifying {
        context.memory.begin_verification();
        // An earlier crash loop would mark the new process unhealthy for a minute, while clients wait.
        context.memory.restarts.clear();
        context.request_probe();
    }
    // A restart plan downloads nothing, so its staging step is not reported.
    let downloads_binary = context.work().is_some_and(|work| !work.intent.restart);
    if step != Step::Staging || downloads_binary {
        reports::report(context, Report::Entered(step));
    }
    Flow::Continue
}

/// Handles the result of one of the work's effects. A success completes the current part, and a
/// failure is stored for the step to handle.
pub(super) fn handle_work_result(
    context: &mut StepContext,
    completed_effect: &Effect,
    result: Result<EffectOutput, Failure>,
) {
    match result {
        Ok(EffectOutput::Peers(peers)) => verify::handle_peer_responses(context, peers),
        Ok(output) if completes_part(completed_effect) => {
            complete_part(context, completed_effect, &output)
        }
        Ok(_) => {}
        // The effect changed nothing, so the part runs again without counting a failure.
        Err(failure)
            if matches!(
                failure.kind,
                FailureKind::Cancelled | FailureKind::LeaseExpired
            ) => {}
        Err(failure) => context.update_work(|work| {
            work.progress.failed_attempts = work.progress.failed_attempts.saturating_add(1);
            work.progress.failure = Some(failure);
        }),
    }
}

/// Whether the effect's success completes a part. The ledger tracks the data checks separately, except
/// for the rehearsal, which is a part of staging.
const fn completes_part(effect: &Effect) -> bool {
    match effect {
        Effect::Data(data_effect) => matches!(data_effect, DataEffect::Rehearse(_)),
        _ => true,
    }
}

/// Completes the current part. If a start launched the wrong binary, it fails without a retry.
fn complete_part(context: &mut StepContext, effect: &Effect, output: &EffectOutput) {
    if let Effect::Start {
        digest: expected_digest,
        ..
    } = effect
        && let EffectOutput::Started { digest, .. } = output
        && expected_digest != digest
    {
        let detail =
            format!("the new process is running binary {digest} instead of {expected_digest}");
        context.update_work(|work| {
            // Exceed every retry limit.
            work.progress.failed_attempts = u32::MAX;
            work.progress.failure = Some(Failure::new(FailureKind::Permanent, detail));
        });
        return;
    }
    if let Effect::Start {
        steps_aside: true, ..
    } = effect
    {
        fence::last_attempt_started(context);
    }
    context.next_part();
}

/// Records the target as the last good binary and reports success.
pub(super) fn succeed(context: &mut StepContext, work: &Work) -> Flow {
    let rejoin = work.peers.rejoin.unwrap_or(Rejoin::SelfCheck);
    context.ledger.binaries.last_good = work.intent.goal.target_binary().cloned();
    reports::report_answer(
        context,
        match work.intent.goal {
            Goal::Rollback { .. } => IntentResult::RolledBack { rejoin },
            _ => IntentResult::Updated { rejoin },
        },
    );
    Flow::Continue
}

/// Returns the answer to report if the intent needs no action, which avoids a needless restart.
pub(super) fn answer_if_satisfied(
    context: &StepContext,
    intent: &Intent,
    probe: &HealthProbe,
) -> Option<IntentResult> {
    // Only a restart can bring missing data back.
    if context.ledger.data.missing_data.is_some() {
        return None;
    }
    // A restart plan is never satisfied in advance, because a probe does not show which settings
    // the process started with.
    let serves = |target| !intent.restart && probe.serves(target);
    match &intent.goal {
        Goal::Stage { target, .. } | Goal::Update { target, .. } if serves(target) => {
            Some(IntentResult::AlreadyOnTarget)
        }
        Goal::Rollback { target, .. } if serves(target) => Some(IntentResult::RolledBack {
            rejoin: Rejoin::SelfCheck,
        }),
        Goal::Rollback {
            is_unhealthy: true, ..
        } if probe.database.healthy => Some(IntentResult::Recovered),
        _ => None,
    }
}
