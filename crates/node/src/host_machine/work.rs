//! Dispatches the host's work to its current phase or step, and implements the transitions that all steps
//! share: entering a step, handling an effect's result, and reporting success.
//!
//! A step consists of *parts* (see `part`), each of which usually runs one effect.

use aegis_updates_model::fleet::intent::{Goal, Intent};
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin, Report};
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::data_effect::DataEffect;
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::{Phase, Work};
use super::part::{Part, Progress};
use super::{
    accepted, back_up, binaries, cleanup, data_loss, drain, fence, rejoin, reports, restart,
    revert, soak, staging, swap, verify,
};

/// Makes one transition in the current phase, or cleans up if there is no unfinished work.
pub(super) fn drive_work(context: &mut StepContext) -> Flow {
    let Some(probe) = context.memory.probe.clone() else {
        return Flow::Wait;
    };
    let Some(work) = context.ledger.work.clone() else {
        return cleanup::clean_up(context, &probe);
    };
    match &work.phase {
        Phase::Accepted => accepted::drive_accepted(context, &work, &probe),
        Phase::At(step) => drive_step(context, *step, &work, &probe),
        Phase::Reverting(answer) => revert::drive_revert(context, &work, answer.as_ref(), &probe),
        Phase::Answered { .. } => cleanup::clean_up(context, &probe),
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
        Step::BackingUp => back_up::drive_backing_up(context, work, probe),
        Step::Swapping => swap::drive_swapping(context, work, probe),
        Step::Restarting => restart::drive_restarting(context, work, probe),
        // The release is not judged while an operator keeps the database stopped.
        Step::Verifying | Step::Rejoining | Step::Soaking
            if context.ledger.is_stopped_on_request() =>
        {
            Flow::Wait
        }
        Step::Verifying => verify::drive_verifying(context, work, probe),
        Step::Rejoining => rejoin::drive_rejoining(context, work, probe),
        Step::Soaking => soak::drive_soaking(context, work, probe),
    }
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
/// failure is stored for the step to handle. The peers' responses about this node go to `rejoin`.
pub(super) fn handle_work_result(
    context: &mut StepContext,
    completed_effect: &Effect,
    result: Result<EffectOutput, Failure>,
) {
    match result {
        Ok(EffectOutput::Peers(peers)) => rejoin::handle_peer_responses(context, peers),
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
    let answer = match work.intent.goal {
        Goal::Rollback { .. } => IntentResult::RolledBack { rejoin },
        _ => IntentResult::Updated { rejoin },
    };
    reports::report_answer(context, answer);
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
