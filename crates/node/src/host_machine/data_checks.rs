//! Schedules the checks that detect data loss during a node's update. The top row shows the
//! update's steps, and the row below it the `DataEffect` that runs in each.
//!
//! ```text
//! Staging     BackingUp              Restarting                    Verifying
//! Rehearse -> Protect             -> stop, copy, restore, start -> Compare -> Replay -> in rotation
//!             (shut clients out,                                      |
//!              count, decide)                                         +-> less data: stay drained
//! ```
//!
//! The host stores the writes that peers replicate to the node during its restart, and replays them
//! afterwards. `Compare` checks the record counts against those from before the stop. From `Protect`
//! on, the node is *unverified*, and no path returns it to rotation before a `Compare` has passed.
//!
//! The module `data_effect` describes the effects. If the intent has no data policy (the plan's options for
//! the data checks), they are all skipped.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{Notice, Report, UnsavedExit};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::version::is_below;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::data_effect::{DataEffect, DataOutcome, Protection};
use super::input::{EffectOutput, Failure, FailureKind};
use super::ledger::Work;
use super::{exits, failure, fence, reports};

const RETRY_PAUSE: Millis = Millis(500);
/// The most attempts at a `Rehearse` or a `Protect` whose failure may be temporary.
const ATTEMPTS_MAX: u32 = 3;

/// The ledger's record of which data checks the node still needs. It outlasts the work, because
/// the node must stay out of rotation until they pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataVerification {
    /// Writes that peers replicated while the database was down may be stored, waiting for a
    /// `Replay`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_writes: bool,
    /// The database may have been restarted, and its data has not been compared since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
    /// Why the last comparison failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_data: Option<String>,
}

/// Runs the rehearsal, the last part of staging. Returns `None` if the plan has no data checks.
pub(super) fn rehearse(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let task = data_task(context, work)?;
    Some(match &work.progress.failure {
        Some(failure)
            if failure.kind == FailureKind::Transient
                && work.progress.failed_attempts < ATTEMPTS_MAX =>
        {
            context.retry_after(RETRY_PAUSE)
        }
        Some(failure) => {
            failure::fail_with_effect_error(context, Step::Staging, Class::StagingFailed, failure)
        }
        None => context.run_for_work(Effect::Data(DataEffect::Rehearse(task))),
    })
}

/// Runs `Protect`, the last action before the binary is replaced. Returns `None` if it is done or not
/// needed.
pub(super) fn protect_data(context: &mut StepContext, work: &Work) -> Option<Flow> {
    if work.restart.protection.is_some() {
        return None;
    }
    let task = data_task(context, work)?;
    let effect = begin_protection(context, task);
    Some(context.run_for_work(effect))
}

/// Takes the node out of rotation, and returns the `Protect` effect, which shuts clients out. The ledger
/// first records that a `Compare` and a `Replay` are due. If the daemon crashes during `Protect`, the next
/// daemon therefore still runs both, and the `Replay` lets clients in again.
pub(super) fn begin_protection(context: &mut StepContext, task: DataTask) -> Effect {
    context.set_ready(false);
    context.ledger.data.holds_writes = true;
    context.ledger.data.is_unverified = true;
    Effect::Data(DataEffect::Protect(task))
}

/// Retries a `Protect` whose failure may be temporary. Returns `None` if there is no such failure, or
/// no attempt is left.
///
/// A healthy database gets `ATTEMPTS_MAX` attempts, so that it soon returns to rotation. One that could
/// not serve anyway is retried until the verify timeout.
pub(super) fn retry_protection(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let failure = work.progress.failure.as_ref()?;
    let may_pass = matches!(failure.kind, FailureKind::Transient | FailureKind::DiskFull);
    let has_begun = context.ledger.data.is_unverified;
    if !has_begun || !may_pass {
        return None;
    }
    let probe = context.memory.probe.as_ref();
    let is_healthy = probe.is_some_and(|probe| probe.database.healthy);
    let could_serve = is_healthy && context.ledger.data.missing_data.is_none();
    let has_attempts = work.progress.failed_attempts < ATTEMPTS_MAX;
    let has_time = context.elapsed(work.since_ms) < work.intent.deadlines.verify.0;
    if has_attempts || (has_time && !could_serve) {
        return Some(context.retry_after(RETRY_PAUSE));
    }
    None
}

/// Called before the host starts the database outside a plan. If the latest work has data checks, takes the
/// node out of rotation until a `Compare` has passed. Otherwise does nothing.
pub(super) fn expect_unplanned_start(context: &mut StepContext) {
    let task = context.work().and_then(|work| data_task(context, work));
    if task.is_some() {
        context.set_ready(false);
        context.ledger.data.is_unverified = true;
    }
}

/// Whether a `Compare` must pass before the node may serve.
pub(super) fn is_comparison_due(context: &StepContext) -> bool {
    let protection = context.work().and_then(|work| work.restart.protection);
    context.ledger.data.is_unverified
        || context.ledger.data.missing_data.is_some()
        || protection.is_some_and(|protection| protection.comparison_due)
}

/// Compares the data and then replays the stored writes, once the restarted database is healthy.
/// Returns `None` when clients may return.
pub(super) fn verify_data(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let effect = due_effect(context)?;
    Some(match &work.progress.failure {
        Some(failure) => retry_or_fail(context, work, &effect, failure),
        None => context.run_for_work(Effect::Data(effect)),
    })
}

/// Handles the failure of a `Compare` or a `Replay` during `Verifying`.
fn retry_or_fail(
    context: &mut StepContext,
    work: &Work,
    effect: &DataEffect,
    failure: &Failure,
) -> Flow {
    let is_comparison = *effect == DataEffect::Compare;
    if failure.kind == FailureKind::Permanent {
        // Data is missing, or one of the start's own commands has failed.
        let class = if is_comparison {
            Class::HealthGateFailed
        } else {
            Class::LauncherActivationFailed
        };
        return failure::fail_with_effect_error(context, Step::Verifying, class, failure);
    }
    let deadlines = &work.intent.deadlines;
    // A `Replay` also gets `backup`, the deadline that the plan allows for slow work on the data.
    let limit_ms = if is_comparison {
        deadlines.verify.0
    } else {
        deadlines.verify.0.saturating_add(deadlines.backup.0)
    };
    // Retry at least once, because a single attempt can outlast the deadline.
    let was_retried = work.progress.failed_attempts > 1;
    if !was_retried || context.elapsed(work.since_ms) < limit_ms {
        return context.retry_after(RETRY_PAUSE);
    }
    // This class does not blame the release.
    failure::fail_with_effect_error(context, Step::Verifying, Class::RejoinFailed, failure)
}

/// Returns the effect that must still run before the node returns to rotation. `Replay` waits for
/// `Compare`, because a database with missing data is about to be rolled back, and must not get the
/// stored writes.
pub(super) fn due_effect(context: &StepContext) -> Option<DataEffect> {
    if is_comparison_due(context) {
        Some(DataEffect::Compare)
    } else if context.ledger.data.holds_writes {
        Some(DataEffect::Replay)
    } else {
        None
    }
}

/// Records why a comparison failed, for `status`.
pub(super) fn record_failed_comparison(context: &mut StepContext, failure: &Failure) {
    // A `Permanent` failure means that data is missing. Any other failure is recorded only outside an
    // update, because an update retries it and reports it if it lasts.
    let is_in_progress = context.ledger.has_unfinished_work();
    if failure.kind == FailureKind::Permanent || !is_in_progress {
        context.ledger.data.missing_data = Some(failure.detail.clone());
    }
}

/// Reports what the data checks have found.
pub(super) fn report_outcome(context: &mut StepContext, outcome: DataOutcome) {
    let DataOutcome { notes, pause, .. } = outcome;
    if outcome.has_unsaved_exit {
        exits::report_unsaved(context, UnsavedExit::Unconfirmed);
    }
    if pause || !notes.is_empty() {
        reports::report(context, Report::data(notes, pause));
    }
    if outcome.has_stepped_aside {
        fence::report_own_fault(context);
    }
    for lost in outcome.lost {
        reports::report(context, Report::Noticed(Notice::DataLost(lost)));
    }
}

/// Records a data effect that succeeded.
pub(super) fn record_success(
    context: &mut StepContext,
    effect: &DataEffect,
    output: &EffectOutput,
) {
    let outcome = match output {
        EffectOutput::Data(outcome) => outcome.clone(),
        _ => DataOutcome::default(),
    };
    let protection = outcome.protection;
    let has_lost = !outcome.lost.is_empty();
    report_outcome(context, outcome);
    match effect {
        DataEffect::Rehearse(_) => {}
        DataEffect::Protect(_) => record_protection(context, protection),
        DataEffect::Compare => {
            context.ledger.data.missing_data = None;
            context.ledger.data.is_unverified = false;
            // `Compare` reports its losses again until a `Replay` confirms that the ledger has them, so
            // schedule a `Replay` even if no writes are stored.
            context.ledger.data.holds_writes |= has_lost;
            context.update_work(|work| {
                if let Some(protection) = &mut work.restart.protection {
                    protection.comparison_due = false;
                }
            });
        }
        DataEffect::Replay => context.ledger.data.holds_writes = false,
    }
}

/// Records which protections a `Protect` has put into effect.
fn record_protection(context: &mut StepContext, protection: Protection) {
    context.ledger.data.holds_writes = protection.holds_writes;
    context.ledger.data.is_unverified = protection.comparison_due;
    // The host also runs `Protect` when it recovers the database outside a plan. That protection is not the
    // work's, unless the work is at a step that runs `Protect` itself.
    let is_planned = matches!(
        context.ledger.step(),
        Some(Step::BackingUp | Step::Restarting)
    );
    if context.ledger.recovery.is_none() || is_planned {
        context.update_work(|work| work.restart.protection = Some(protection));
    }
}

/// Describes the work to the data checks. Returns `None` if the intent has no data policy, or starts no
/// binary.
fn data_task(context: &StepContext, work: &Work) -> Option<DataTask> {
    let intent = &work.intent;
    let policy = intent.checked_policy()?.clone();
    let target = match &intent.goal {
        Goal::Stage { target, .. }
        | Goal::Update { target, .. }
        | Goal::Rollback { target, .. } => target,
        Goal::Drain | Goal::Revert => return None,
    };
    // Staging without a URL uses a binary that the host already has: for a rollback, or a plain restart.
    let is_download = matches!(intent.goal, Goal::Stage { url: Some(_), .. });
    let is_rollback = work.is_rollback() || work.stages_rollback();
    let applied = context.memory.applied.as_ref();
    let is_irreversible = match intent.goal {
        Goal::Update { irreversible, .. } => irreversible,
        // An intent to stage lacks this flag, so read it from the plan in the cluster state (`applied`).
        _ => is_download && applied.is_some_and(|it| it.is_plan_irreversible),
    };
    let rollback_target = match &intent.goal {
        Goal::Update {
            rollback_target, ..
        } => Some(rollback_target.digest),
        _ => None,
    };
    let is_target_older = current_version(context).is_some_and(|it| is_below(&target.version, it));
    Some(DataTask {
        generation: intent.generation,
        target: target.digest,
        version: is_download.then(|| target.version.clone()),
        is_rollback,
        is_downgrade: is_target_older && !is_rollback,
        is_irreversible,
        rollback_target,
        policy,
        start_timeout: intent.deadlines.verify,
        stop_timeout: intent.deadlines.stop,
    })
}

/// Returns the version that the database reports, or else that of the last good binary.
fn current_version<'a>(context: &'a StepContext) -> Option<&'a str> {
    let probe = context.memory.probe.as_ref();
    let running = probe.and_then(|probe| probe.database.version.as_deref());
    let last_good = context.ledger.binaries.last_good.as_ref();
    running.or(last_good.map(|binary| binary.version.as_str()))
}
