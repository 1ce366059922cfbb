//! Returns a node to rotation on its unchanged binary (a revert), and cleans up when there is no
//! work.
//!
//! The *work* is the host's current update or rollback. Work that ends without a restart goes through
//! the `Reverting` phase, which consists of *parts* (`RevertPart`). They reinstall the running binary
//! if it was swapped, remove the prepared file, undrain the node and make it ready. Outside any work,
//! `clean_up` performs the last three, so that no healthy node stays drained. It also saves a copy of
//! the last good binary, and starts a database that a failed plan left down.
//!
//! - The *prepared file* is the copy of a binary that waits beside the install path to be renamed into
//!   place.
//! - The *answer* is the work's result, which the host reports to the leader.
//! - Two data actions can be due before a node serves again. `Compare` counts the records to check that
//!   none are missing. `Replay` delivers the peers' writes that were stored meanwhile, and lets clients
//!   in.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::deadlines::Deadlines;

use super::action::{BinarySource, Effect};
use super::context::{Flow, StepContext};
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::{EffectOwner, Phase, Work};
use super::part::{Progress, RevertPart};
use super::work::answer_if_satisfied;
use super::{data_checks, data_loss, isolation, permits, reports, swap};

const RETRY_INTERVAL: Millis = Millis(1_000);
/// The delay before a data check that could not run is tried again.
pub(super) const RECHECK_INTERVAL: Millis = Millis(5_000);
const BACKUP_RETRY_INTERVAL: Millis = Millis(60_000);
/// A part is skipped after this many failures, so that it cannot keep the host from reporting its
/// answer. `clean_up` retries a skipped undrain later.
const TRIES_MAX: u32 = 3;
/// How long a failed node stays out of rotation while its plan is active.
/// The leader may be about to roll it back, and it must not serve clients in between.
const ROLLBACK_GRACE: Millis = RECONNECT_GRACE;

/// Limits how often `clean_up` repeats its actions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cleanup {
    /// The earliest time to retry saving a copy of the running binary.
    backup_retry_at_ms: u64,
    /// The generation of the failed work for which `start_abandoned_database` has already made its one
    /// start.
    restarted_for: Option<Generation>,
}

/// Starts a revert that ends by reporting `answer`.
pub(super) fn revert_and_answer(context: &mut StepContext, answer: IntentResult) -> Flow {
    begin_revert(context, Some(answer));
    Flow::Continue
}

/// Starts a revert. `answer`, if any, is reported when the node is back in rotation.
pub(super) fn begin_revert(context: &mut StepContext, answer: Option<IntentResult>) {
    let now_ms = context.now.ms;
    context.memory.retry_at_ms = 0;
    context.update_work(|work| {
        work.phase = Phase::Reverting(answer);
        work.since_ms = now_ms;
        work.progress = Progress::at(RevertPart::Prepare);
    });
}

/// Runs the next part of a revert.
pub(super) fn drive_revert(
    context: &mut StepContext,
    work: &Work,
    answer: Option<&IntentResult>,
    probe: &HealthProbe,
) -> Flow {
    if work.progress.failure.is_some() {
        return handle_revert_failure(context, work);
    }
    match RevertPart::from(work.progress.part) {
        part @ (RevertPart::Prepare | RevertPart::Swap) => {
            reinstall_running_binary(context, part, probe)
        }
        RevertPart::ResumeSupervisor => resume_supervisor(context),
        RevertPart::RemovePrepared => match context.ledger.binaries.prepared {
            Some(_) => context.run_for_work(Effect::RemovePrepared),
            None => context.next_part(),
        },
        RevertPart::Undrain => match data_checks::due_effect(context) {
            // The due data actions run before the undrain. If a `Compare` cannot run yet, the node
            // stays drained, and `clean_up` returns it to rotation later.
            Some(effect) if may_run_data_checks(context, work, probe) => {
                context.run_for_work(Effect::Data(effect))
            }
            Some(DataEffect::Compare) => context.next_part(),
            _ if context.ledger.rotation.drained => context.run_for_work(Effect::Undrain),
            _ => context.next_part(),
        },
        RevertPart::Done => finish_revert(context, work, answer),
    }
}

/// Whether a revert may run the data action that is due. The database must be healthy, and must not be
/// known to lack data.
///
/// Work that only stages (downloads) a binary leaves a due `Compare` alone. Passing it would let
/// clients write just before the plan restarts the node, and a restore would then lose those writes and
/// need the operator's consent.
fn may_run_data_checks(context: &StepContext, work: &Work, probe: &HealthProbe) -> bool {
    let is_staging = matches!(work.intent.goal, Goal::Stage { .. });
    probe.database.healthy
        && context.ledger.data.missing_data.is_none()
        && !(is_staging && data_checks::is_comparison_due(context))
}

/// Reinstalls the running binary if this agent has replaced the installed one. The `Prepare` part
/// copies the running binary to the prepared file, and the `Swap` part renames that file. A file that
/// an operator has installed, without a swap by this agent, is left alone.
fn reinstall_running_binary(
    context: &mut StepContext,
    part: RevertPart,
    probe: &HealthProbe,
) -> Flow {
    let has_swapped = context.ledger.binaries.swapped;
    let Some(running) = probe.database.digest.filter(|_| has_swapped) else {
        context.update_work(|work| work.progress.part = RevertPart::ResumeSupervisor.into());
        return Flow::Continue;
    };
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    if probe.database.installed == Some(running) {
        context.update_work(|work| work.progress.part = RevertPart::ResumeSupervisor.into());
        return Flow::Continue;
    }
    if part == RevertPart::Prepare {
        context.ledger.binaries.prepared = Some(running);
        let deadlines = deadlines(context);
        return context.run_for_work(Effect::Prepare {
            digest: running,
            from: BinarySource::Running,
            timeout: deadlines.backup,
        });
    }
    // An update must swap before its permit expires. A revert needs no permit, so this swap has no
    // deadline.
    context.run_for_work(Effect::Swap {
        digest: running,
        not_after_ms: None,
        locked: false,
    })
}

/// After a swap, tells the process manager that the database should be running, by requesting a start
/// of the binary that already runs.
///
/// The work may have requested a stop that the process ignored. The manager would still want the
/// database stopped, and would leave it down after its next exit.
fn resume_supervisor(context: &mut StepContext) -> Flow {
    if !context.ledger.binaries.swapped {
        return context.next_part();
    }
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    let running = probe.database.digest;
    match running.filter(|_| probe.database.installed == running) {
        Some(digest) => context.run_for_work(swap::unplanned_start(context, digest)),
        None => context.next_part(),
    }
}

/// Retries a failed part after a delay, or skips it after `TRIES_MAX` failures.
fn handle_revert_failure(context: &mut StepContext, work: &Work) -> Flow {
    if work.progress.failed_attempts >= TRIES_MAX {
        let resume_part = match RevertPart::from(work.progress.part) {
            // Without a prepared file, there is nothing to swap.
            RevertPart::Prepare => RevertPart::ResumeSupervisor.into(),
            _ => work.progress.part.following(),
        };
        context.update_work(|work| {
            work.progress = Progress::at(resume_part);
        });
        return Flow::Continue;
    }
    context.retry_after(RETRY_INTERVAL)
}

/// Makes the node ready and reports the answer.
fn finish_revert(context: &mut StepContext, work: &Work, answer: Option<&IntentResult>) -> Flow {
    let answer = match answer {
        // These answers claim a healthy database, but were chosen before the revert. Check again,
        // because the cluster treats such an answer from an unhealthy node as a failure. If the claim
        // no longer holds, return the grant instead.
        Some(
            IntentResult::AlreadyOnTarget
            | IntentResult::RolledBack { .. }
            | IntentResult::Recovered,
        ) => {
            let Some(probe) = context.fresh_probe() else {
                return Flow::Wait;
            };
            let rechecked_answer = answer_if_satisfied(context, &work.intent, &probe);
            Some(
                rechecked_answer.unwrap_or_else(|| IntentResult::GrantReturned {
                    reason: format!(
                        "the node became unhealthy while returning to rotation: {}",
                        probe.describe()
                    ),
                }),
            )
        }
        answer => answer.cloned(),
    };
    context.set_ready(true);
    match answer {
        Some(answer) => reports::report_answer(context, answer),
        None => context.ledger.work = None,
    }
    Flow::Continue
}

/// Runs when there is no unfinished work, and starts at most one action per call. It starts an
/// abandoned database, removes any prepared file, and returns a healthy database to rotation. If the
/// node is already in rotation or cannot return, it saves a copy of the last good binary.
pub(super) fn clean_up(context: &mut StepContext, probe: &HealthProbe) -> Flow {
    if let Some(flow) = start_abandoned_database(context, probe) {
        return flow;
    }
    if context.ledger.binaries.prepared.is_some() {
        return context.run_effect(EffectOwner::Cleanup, Effect::RemovePrepared);
    }
    // A hard fork switches all nodes at once, because its two releases must not serve together. If one
    // is unfinished, this node may be the only one on its release, so it must not serve.
    let must_stay_drained = isolation::is_in_unresolved_hard_fork(context);
    let is_clean = !context.ledger.rotation.is_out() && data_checks::due_effect(context).is_none();
    if must_stay_drained || is_clean || !probe.database.healthy {
        return back_up_good_binary(context, probe).unwrap_or(Flow::Wait);
    }
    if awaits_rollback(context, probe) {
        return Flow::Wait;
    }
    // Return to rotation, one action per call: finish the data checks, undrain, become ready.
    if let Some(effect) = data_checks::due_effect(context) {
        return context.run_effect(EffectOwner::Cleanup, Effect::Data(effect));
    }
    if context.ledger.rotation.drained {
        return context.run_effect(EffectOwner::Cleanup, Effect::Undrain);
    }
    context.set_ready(true);
    Flow::Wait
}

/// Whether a healthy node whose update has failed must stay out of rotation, because the leader may
/// still roll it back.
fn awaits_rollback(context: &StepContext, probe: &HealthProbe) -> bool {
    // `ROLLBACK_GRACE` runs from the reported failure, or from a later time. If the database was
    // started on request, that time is the daemon's start. If the manager restarted it after a crash,
    // it may crash again, so that time is when it became healthy.
    let healthy_from_ms = if probe.manager.started_on_request {
        context.memory.started_ms
    } else {
        context.memory.health.healthy_since_ms()
    };
    let healthy_from_ms = healthy_from_ms.unwrap_or(context.now.ms);
    let answered_at_ms = context.work().map_or(0, |work| work.since_ms);
    context.ledger.has_failed_after_commit_point()
        && permits::is_plan_active(context)
        && context.elapsed(healthy_from_ms.max(answered_at_ms)) < ROLLBACK_GRACE.0
}

/// Starts the database, once, if it is down after a failed update or rollback whose plan has
/// ended.
///
/// A database can ignore a stop, which fails the work, and then crash much later. Its process manager
/// was told to stop it and no plan covers the node, so it would otherwise stay down.
fn start_abandoned_database(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    let is_abandoned = context.ledger.has_failed_after_commit_point()
        && !permits::is_plan_active(context)
        && !isolation::is_in_unresolved_hard_fork(context);
    let is_startable = probe.process.is_none()
        && !probe.manager.stopped_by_operator
        && !isolation::awaits_restore(context, probe);
    if !is_abandoned
        || !is_startable
        || context.memory.cleanup.restarted_for == Some(context.ledger.newest_generation)
    {
        return None;
    }
    let digest = probe.database.installed?;
    // Never start an unknown binary, or one whose start would restore a copy that lacks later writes.
    if !context.ledger.startable_binaries().contains(&digest)
        || data_loss::start_loses_writes(context, digest)
    {
        return None;
    }
    context.memory.cleanup.restarted_for = Some(context.ledger.newest_generation);
    data_checks::expect_unplanned_start(context);
    Some(context.run_effect(EffectOwner::Cleanup, swap::unplanned_start(context, digest)))
}

/// Saves a copy of the running binary once it is known to be good. The database can then be
/// started again even if the installed file is replaced or deleted.
fn back_up_good_binary(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    let last_good_digest = context.ledger.binaries.last_good.as_ref()?.digest;
    let is_due = context.ledger.binaries.backed_up != Some(last_good_digest)
        && context.now.ms >= context.memory.cleanup.backup_retry_at_ms;
    if !is_due || probe.database.digest != Some(last_good_digest) {
        return None;
    }
    let timeout = deadlines(context).backup;
    let digest = last_good_digest;
    Some(context.run_effect(EffectOwner::Cleanup, Effect::BackUp { digest, timeout }))
}

/// Handles the result of an operation that `clean_up` started.
pub(super) fn handle_cleanup_result(
    context: &mut StepContext,
    effect: &Effect,
    result: &Result<EffectOutput, Failure>,
) {
    match (effect, result) {
        (_, Ok(_)) => {}
        // The cause may go away, so the check runs again without an operator.
        (Effect::Data(DataEffect::Compare), Err(_)) => {
            context.memory.retry_at_ms = context.now.ms.saturating_add(RECHECK_INTERVAL.0);
        }
        // A full disk prevented the copy or restore that precedes the start. The database never ran, so
        // this does not use up its one start.
        (Effect::Start { .. }, Err(failure)) if failure.kind == FailureKind::DiskFull => {
            context.memory.cleanup.restarted_for = None;
            context.memory.retry_at_ms = context.now.ms.saturating_add(RECHECK_INTERVAL.0);
        }
        // Retry slowly. A full disk stays full for a while, and nothing waits for this copy.
        (Effect::BackUp { .. }, Err(_)) => {
            context.memory.cleanup.backup_retry_at_ms =
                context.now.ms.saturating_add(BACKUP_RETRY_INTERVAL.0);
        }
        (_, Err(_)) => context.memory.retry_at_ms = context.now.ms.saturating_add(RETRY_INTERVAL.0),
    }
}

/// Returns the current work's timeouts, or the defaults if there is no work.
pub(super) fn deadlines(context: &StepContext) -> Deadlines {
    context
        .work()
        .map(|work| work.intent.deadlines.clone())
        .unwrap_or_default()
}
