//! Returns a node to rotation on its unchanged binary (a revert), and cleans up when there is no
//! work.
//!
//! The *work* is the host's current update or rollback. Work that ends without a restart goes through the
//! `Reverting` phase. Its *parts* (`RevertPart`) run in order: reinstall the running binary if it was
//! swapped, remove the prepared file, undrain the node, and mark it ready for clients.
//!
//! When there is no work, `clean_up` removes a leftover prepared file and returns a healthy node to
//! rotation, so that none stays drained. It also saves a copy of the last binary that was known to be good,
//! and starts a database that a failed plan left down.
//!
//! - The *prepared file* is the copy of a binary that waits beside the install path to be renamed into
//!   place.
//! - The *answer* is the work's result, which the host reports to the leader.
//! - Two *data actions* can be due before a node serves again. `Compare` counts the records to check that
//!   none are missing. `Replay` then delivers the writes that peers sent while the database was shut off
//!   from them, and lets clients in.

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
/// The delay before `clean_up` repeats a `Compare` that failed, or a start that failed on a full disk.
pub(super) const RECHECK_INTERVAL: Millis = Millis(5_000);
const BACKUP_RETRY_INTERVAL: Millis = Millis(60_000);
/// A part is skipped after this many failures, so that it cannot keep the host from reporting its
/// answer. `clean_up` retries a skipped undrain later.
const TRIES_MAX: u32 = 3;
/// How long a node whose update has failed stays out of rotation, although it is healthy, while its plan is
/// active. The leader may be about to roll it back, and it must not serve clients in between.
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
            // Run any due data action before the undrain. If a `Compare` is due but may not run yet, skip
            // the undrain, because the data is unverified. `clean_up` returns the node to rotation later.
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
/// If the work only stages (downloads) a binary, a due `Compare` must wait. A successful `Compare` would
/// let clients write just before the plan restarts the node. If that restart restores older files, it would
/// lose those writes, and could not proceed until an operator accepted the loss.
fn may_run_data_checks(context: &StepContext, work: &Work, probe: &HealthProbe) -> bool {
    let is_staging = matches!(work.intent.goal, Goal::Stage { .. });
    probe.database.healthy
        && context.ledger.data.missing_data.is_none()
        && !(is_staging && data_checks::is_comparison_due(context))
}

/// If the work has already swapped in another binary, puts the running one back at the install path. The
/// `Prepare` part copies the running binary to the prepared file, and the `Swap` part renames that file. If
/// the work has swapped nothing, the installed file is left alone, even if an operator has replaced it.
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
        // These answers tell the leader that the database is healthy, but were chosen before the revert.
        // The cluster treats such an answer from an unhealthy node as a failure, so probe again. If the
        // node is no longer healthy, answer `GrantReturned`, which only gives up its turn to be updated.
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
    // The node waits for `ROLLBACK_GRACE`, counted from the later of two times: when the host reported the
    // failure, and `healthy_from_ms`. If the process manager may have restarted the database after a crash,
    // `healthy_from_ms` is when the database became healthy, because it may crash again. If the database
    // was started on request or at boot, `healthy_from_ms` is when this daemon started.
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
/// For example, a database ignores the request to stop, which fails the work, and crashes much later. Its
/// process manager was told to stop it, and no plan covers the node, so nothing else would start it.
fn start_abandoned_database(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    let is_abandoned = context.ledger.has_failed_after_commit_point()
        && !permits::is_plan_active(context)
        && !isolation::is_in_unresolved_hard_fork(context);
    // `awaits_restore` means that a database backup is only partly loaded, so a start could corrupt the
    // data.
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
    // Never start a binary that the ledger does not know. Also, a failed rollback may have left the old
    // binary installed, and starting it can restore an old copy of the data. Do not start it if that would
    // discard writes that clients have made since.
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
        // The cause of the failure may go away, so the host repeats the `Compare` automatically.
        (Effect::Data(DataEffect::Compare), Err(_)) => {
            context.memory.retry_at_ms = context.now.ms.saturating_add(RECHECK_INTERVAL.0);
        }
        // Before a start, the host may have to copy or restore the data, and a full disk has prevented
        // that. The database never ran, so `start_abandoned_database` may try again.
        (Effect::Start { .. }, Err(failure)) if failure.kind == FailureKind::DiskFull => {
            context.memory.cleanup.restarted_for = None;
            context.memory.retry_at_ms = context.now.ms.saturating_add(RECHECK_INTERVAL.0);
        }
        // Saving the last good binary has failed. Retry slowly, because the likely cause is a full disk,
        // and nothing waits for this copy.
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
