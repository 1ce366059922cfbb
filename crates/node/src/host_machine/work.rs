//! Dispatches the host's current work (the intent that the leader assigned) to its step, and
//! implements the transitions that all steps share.
//!
//! The steps are in `staging`, `drain`, `swap` and `verify`, and `failure` ends work that has failed.
//! A step consists of parts (see `part`), each of which usually runs one effect, an operation on the
//! host. The result that the host reports when the work ends is its *answer*. To *revert* is to return
//! the node to rotation unchanged, which is possible until the new binary is renamed into place.
//!
//! The leader limits how many nodes are unavailable, and each node that it counts holds a *slot*. The
//! host needs a *permit* from the leader before it drains the node, and another before it restarts the
//! database.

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

/// Runs the function of the current `step`, with one exception. If the database has failed to start in a
/// rollback, the firewall rules that shut clients out may be the cause. The host then makes one *last
/// attempt* to start it without those rules, and that attempt runs instead of the step.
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
        // The plan has ended, but the node still holds a slot. The leader frees that slot, or passes it
        // to the next plan, only once the host reports a result, so report a failure.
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

/// Whether the node still holds a slot although its plan has ended. The host infers that from any of three
/// signs: its data failed the checks after a restart, it is still told to stage a release, or the cluster
/// still awaits the result of a restart.
fn holds_slot(context: &StepContext, probe: &HealthProbe) -> bool {
    context.ledger.data.missing_data.is_some()
        || is_still_assigned_staging(context)
        || serves_with_open_permit(context, probe)
}

/// Whether the node is healthy and in rotation, while the cluster still awaits the result of an earlier
/// restart permit. The leader must assume that this restart has begun, so it keeps the node's slot until
/// the host reports a result.
fn serves_with_open_permit(context: &StepContext, probe: &HealthProbe) -> bool {
    let applied = context.memory.applied.iter();
    let mut permits = applied.flat_map(|it| &it.open_permits);
    context.ledger.rotation.ready
        && probe.database.healthy
        && !probe.database.drained
        && permits.any(|permit| permit.kind == PermitKind::Restart)
}

/// Whether the node's newest intent is still to stage a release. When a plan ends, the cluster withdraws
/// that intent unless the node holds a slot, so an intent that remains implies a slot.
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
    // Refuse a binary that is too old to run in the database's replication group.
    if let Some(target) = work.intent.goal.target_binary()
        && let Some(flow) = fallback::refuse_old_version(context, work, Step::Draining, target)
    {
        return flow;
    }
    // Copying binaries is slow, so an update does it while the node still serves.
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
        // No permit arrived in time, so give the grant, and with it the slot, back to the leader.
        PermitStatus::Expired { reason } => {
            revert::revert_and_answer(context, IntentResult::GrantReturned { reason })
        }
    }
}

/// If the node must not be drained, returns the class and the message of the failure to report.
fn find_obstacle(
    context: &StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<(Class, String)> {
    let goal = &work.intent.goal;
    // The process manager would start another program than the installed file, for example because a
    // symbolic link has changed since staging. This blocks only an update, and never a rollback.
    if let (Goal::Update { .. }, Some(detail)) = (goal, &probe.manager.other_program) {
        return Some((Class::DrainFailed, detail.clone()));
    }
    // The node serves, but the daemon's own login or trust settings keep it from reading the database's
    // health. It could not verify the next process either, so the node would not return to rotation.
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

/// Moves the work to the start of `step`, and reports that step to the cluster. Entering `Restarting` also
/// updates the ledger for the newly installed binary, and entering `Verifying` resets what is known about
/// the previous process.
pub(super) fn enter(context: &mut StepContext, step: Step) -> Flow {
    // The new binary is now installed. If the update is irreversible, make it the binary that a recovery
    // returns to. If the update copies the data directory, record that copy. Doing this only when the swap
    // returns would not be enough: a crash can lose the swap's result, and the binary may have been
    // installed already.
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
        // Forget the previous process's crashes. They would count as a crash loop, and mark the new
        // process unhealthy for a minute while clients wait.
        context.memory.restarts.clear();
        context.request_probe();
    }
    // A plan that only restarts the same binary downloads nothing, so its staging step is not reported.
    let downloads_binary = context.work().is_some_and(|work| !work.intent.restart);
    if step != Step::Staging || downloads_binary {
        reports::report(context, Report::Entered(step));
    }
    Flow::Continue
}

/// Handles the result of one of the work's effects. A success normally completes the current part, and a
/// failure is stored for the step to handle. The peers' responses about this node go to `verify`.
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
        // The effect was cancelled, or its permit expired (`LeaseExpired`). It changed nothing, so the part
        // runs again without counting a failure.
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

/// Whether the effect's success completes the current part. A data check (`Effect::Data`) does not,
/// because the ledger tracks its progress separately. The exception is the rehearsal, which is a part of
/// staging.
const fn completes_part(effect: &Effect) -> bool {
    match effect {
        Effect::Data(data_effect) => matches!(data_effect, DataEffect::Rehearse(_)),
        _ => true,
    }
}

/// Completes the current part. If a start launched the wrong binary, the part fails instead, without a
/// retry.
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
    // `steps_aside` marks a rollback's last attempt, the start without firewall rules. The health
    // verification and its timeout begin again for the new process.
    if let Effect::Start {
        steps_aside: true, ..
    } = effect
    {
        fence::last_attempt_started(context);
    }
    context.next_part();
}

/// Records the intent's binary as the last good one, which the host reinstalls if it must later recover the
/// database, and reports success.
///
/// The report's `rejoin` states how the host confirmed that the node is back among its peers. The default,
/// `SelfCheck`, means that only the node's own health was checked.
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
    // The last restart left data missing. Only another restart can restore it, even if the target is
    // running.
    if context.ledger.data.missing_data.is_some() {
        return None;
    }
    // A plan that only restarts the same binary is never satisfied in advance. It may be meant to apply new
    // settings, and a probe does not show which settings the process started with.
    let serves = |target| !intent.restart && probe.serves(target);
    match &intent.goal {
        Goal::Stage { target, .. } | Goal::Update { target, .. } if serves(target) => {
            Some(IntentResult::AlreadyOnTarget)
        }
        Goal::Rollback { target, .. } if serves(target) => Some(IntentResult::RolledBack {
            rejoin: Rejoin::SelfCheck,
        }),
        // The rollback was ordered because the database was unhealthy, and it has recovered meanwhile.
        Goal::Rollback {
            is_unhealthy: true, ..
        } if probe.database.healthy => Some(IntentResult::Recovered),
        _ => None,
    }
}
