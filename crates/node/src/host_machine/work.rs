//! Dispatches the host's current work (the intent that the leader assigned) to its step, and
//! implements the transitions that all steps share.
//!
//! The steps are in `staging`, `drain`, `swap` and `verify`. The swap of the binary is the commit
//! point. A failure before it returns the node to rotation unchanged (a revert). After it, only a
//! rollback can undo the update. A step consists of parts (see `part`), each of which usually
//! runs one effect.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::{Goal, Intent, PermitKind};
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin, Report};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::{Phase, Work};
use super::part::{Part, Progress, RestartPart};
use super::permits::PermitStatus;
use super::{
    binaries, data_loss, drain, fallback, fence, permits, probes, reports, revert, staging, swap,
    verify,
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
        // The node holds a slot from an earlier plan. Only a result frees it, or lets the next plan
        // take it over.
        _ if context.ledger.data.missing_data.is_some()
            || is_still_assigned_staging(context)
            || serves_with_open_permit(context, probe) =>
        {
            let detail = "the plan ended before this host began its work".to_owned();
            fail(context, Step::Staging, Class::StagingFailed, detail)
        }
        // The plan ended while this host was unreachable. Do not disrupt the database for it.
        Goal::Stage { .. } | Goal::Update { .. } | Goal::Rollback { .. } | Goal::Drain => {
            revert::clean_up(context, probe)
        }
    }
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
    // A link may have moved since staging. That never blocks a plan's own rollback.
    if let (Goal::Update { .. }, Some(detail)) =
        (&work.intent.goal, probe.manager.other_program.clone())
    {
        return fail(context, Step::Draining, Class::DrainFailed, detail);
    }
    // The next process could not be verified either, so the node would not return to rotation.
    if work.intent.goal != Goal::Drain && probes::serves_unobserved(context, &probe) {
        return fail(
            context,
            Step::Draining,
            Class::DrainFailed,
            probe.describe(),
        );
    }
    if let Goal::Rollback { target, .. } = &work.intent.goal
        && data_loss::rollback_loses_writes(context, target.digest)
    {
        let detail =
            "a rollback would discard data that clients wrote to this node since the update";
        return fail(context, Step::Draining, Class::ApplyFailed, detail);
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

/// Moves the work to the start of `step` and reports it.
pub(super) fn enter(context: &mut StepContext, step: Step) -> Flow {
    // Record the installation when the restart begins, and not only when the swap returns. The
    // swap's result may have been lost in a crash, or the binary may have been installed
    // already.
    if step == Step::Restarting
        && let Some(target) = context
            .work()
            .and_then(|work| work.intent.goal.target_binary())
    {
        binaries::record_irreversible_install(context, target.digest);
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
        // The ledger tracks data effects, so they complete no part. The exception is the rehearsal,
        // a trial run on a copy of the data.
        Ok(_) if matches!(completed_effect, Effect::Data(effect) if !matches!(effect, DataEffect::Rehearse(_))) =>
            {}
        Ok(output) => complete_part(context, completed_effect, &output),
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

/// Completes the current part. If a start launched the wrong binary, it fails without a retry.
fn complete_part(context: &mut StepContext, effect: &Effect, output: &EffectOutput) {
    if let (
        Effect::Start {
            digest: expected_digest,
            ..
        },
        EffectOutput::Started { digest, .. },
    ) = (effect, output)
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
    if matches!(
        effect,
        Effect::Start {
            steps_aside: true,
            ..
        }
    ) {
        fence::last_attempt_started(context);
    }
    context.next_part();
}

/// Fails the work. Before the commit point, the node is reverted first. After it, the host
/// changes nothing more and waits for a rollback.
pub(super) fn fail(
    context: &mut StepContext,
    step: Step,
    class: Class,
    detail: impl Into<String>,
) -> Flow {
    if let Some(flow) = fence::step_aside(context, step, class) {
        return flow;
    }
    fence::compare_failed_starts(context, step, class);
    let (mut detail, mut reported) = (detail.into(), class);
    if let Some((settings, class)) = suspect_settings(context, class) {
        (detail, reported) = (format!("{detail}; {settings}"), class);
    }
    let answer = IntentResult::Failed {
        step,
        class: reported,
        detail: add_log_hint(context, class, detail),
    };
    if context.work().is_some_and(|work| work.past_commit_point) {
        let outlook = will_fall_back(context, class).then_some(Outlook::FallsBack);
        reports::report_answer(context, answer);
        reports::attach_outlook(context, outlook);
        return Flow::Continue;
    }
    revert::revert_and_answer(context, answer)
}

/// If changed settings may have caused a failure of the new process, returns their description and a
/// class that does not quarantine the release (R16).
fn suspect_settings(context: &StepContext, class: Class) -> Option<(String, Class)> {
    let settings = context
        .memory
        .probe
        .as_ref()?
        .manager
        .changed_settings
        .clone()?;
    let work = context.work().filter(|work| work.past_commit_point)?;
    let blameless = match class {
        Class::HealthGateFailed | Class::RejoinFailed => Class::RejoinFailed,
        Class::LauncherActivationFailed => Class::ApplyFailed,
        _ => return None,
    };
    let can_quarantine = !work.is_rollback() && !work.intent.restart;
    Some((settings, if can_quarantine { blameless } else { class }))
}

/// Whether the database failed to start or to become healthy. After a failed restore, it was never
/// started.
fn has_process_failed(context: &StepContext, class: Class) -> bool {
    matches!(
        class,
        Class::HealthGateFailed | Class::LauncherActivationFailed
    ) && context.ledger.binaries.awaiting_restore.is_none()
}

fn will_fall_back(context: &StepContext, class: Class) -> bool {
    let (probe, work) = (context.memory.probe.as_ref(), context.work());
    has_process_failed(context, class)
        && probe.is_some_and(|it| !it.responds())
        && work.is_some_and(|it| it.past_commit_point && it.restart.working_binary.is_some())
}

/// Adds a pointer to the database's log if the database failed to start or to become healthy.
fn add_log_hint(context: &StepContext, class: Class, detail: String) -> String {
    let manager = context.memory.probe.as_ref().map(|probe| &probe.manager);
    let Some(manager) = manager.filter(|_| has_process_failed(context, class)) else {
        return detail;
    };
    // A failed start already includes its own, newer description.
    let cause = manager
        .failure
        .clone()
        .filter(|_| class == Class::HealthGateFailed);
    let hint =
        (!manager.log_hint.is_empty()).then(|| format!("database log: {}", manager.log_hint));
    let fallback = will_fall_back(context, class)
        .then(|| "the host will try to reinstall the binary that worked".to_owned());
    let parts: Vec<String> = [Some(detail), fallback, cause, hint]
        .into_iter()
        .flatten()
        .collect();
    parts.join("; ")
}

/// Fails the work because an effect failed. A full disk overrides `class`, because it is the
/// more useful diagnosis. The daemon's own failure never has a class that quarantines the release.
pub(super) fn fail_with_effect_error(
    context: &mut StepContext,
    step: Step,
    class: Class,
    failure: &Failure,
) -> Flow {
    // A failed rollback quarantines nothing, and `fallback` depends on its class.
    let spares_release = failure.is_own && !context.work().is_some_and(Work::is_rollback);
    let class = match class {
        _ if failure.kind == FailureKind::DiskFull => Class::DiskFull,
        Class::HealthGateFailed | Class::LauncherActivationFailed if spares_release => {
            Class::ApplyFailed
        }
        class => class,
    };
    let flag = context
        .work()
        .and_then(|it| timeout_flag(step, it.progress.part));
    let detail = match flag.filter(|_| failure.kind == FailureKind::TimedOut) {
        Some(flag) => add_timeout_flag(context, failure.detail.clone(), flag),
        None => failure.detail.clone(),
    };
    report_required_options(context, failure);
    fail(context, step, class, detail)
}

/// Reports the options that a refused command lacks. An automatic rollback has no such command.
fn report_required_options(context: &mut StepContext, failure: &Failure) {
    let policy = context.work().and_then(|it| it.intent.data_policy.as_ref());
    let is_automatic = policy.is_some_and(|it| it.recovery);
    if !is_automatic && let Some(finding) = failure.required_options.as_deref() {
        reports::report(context, Report::data(vec![finding.clone()], false));
    }
}

/// Returns the command-line flag that limits the effect of this part, if there is one.
fn timeout_flag(step: Step, part: Part) -> Option<&'static str> {
    match step {
        Step::Staging => Some("--staging-deadline"),
        Step::Draining => Some("--drain-timeout"),
        Step::Restarting if RestartPart::from(part) == RestartPart::Stop => Some("--stop-timeout"),
        Step::Restarting => Some("--start-timeout"),
        _ => None,
    }
}

/// Names the flag that raises a timeout, except in a rollback, whose command has no such flags.
fn add_timeout_flag(context: &StepContext, detail: String, flag: &str) -> String {
    if context.work().is_some_and(Work::is_rollback) {
        return detail;
    }
    format!("{detail}; to allow more time, raise {flag}")
}

/// Like `add_timeout_flag`, but not for a database that has exited, which more time does not help.
pub(super) fn add_timeout_flag_if_running(
    context: &StepContext,
    detail: String,
    flag: &str,
) -> String {
    let probe = context.memory.probe.as_ref();
    if probe.is_some_and(|it| it.is_down() || context.memory.has_crashed(it)) {
        return detail;
    }
    add_timeout_flag(context, detail, flag)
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
