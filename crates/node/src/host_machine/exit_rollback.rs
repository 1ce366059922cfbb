//! Rolls a failed node back when its database process next exits.
//!
//! The data checks refuse an automatic rollback if stopping the process would lose data that it holds
//! only in memory. The host never stops such a process. But once it has exited, that data is gone
//! anyway, and the rollback can proceed.
//!
//! A process manager restarts a database faster than a probe notices the exit, and clients would fill
//! the new process's memory again. The host therefore takes the *start lock* while the process still
//! runs: it removes the installed binary's execute permission. A daemon that exits releases the lock,
//! and the next one takes it again.
//!
//! ```text
//! Locking -> Locked -- exit, restore the target --> Verifying -- it responds --> done
//!              |  |                                     | no response
//!              |  +-- the target does not start --> Reinstalling (the failed release) --> done
//!              +-- refused or superseded --> Resuming (the failed release) -> Unlocking --> done
//! ```
//!
//! The leader takes no part in this. `restore` replaces the binary and starts the database.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::{Goal, Intent};
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::{EffectOutput, Failure, HealthProbe};
use super::ledger::{EffectOwner, IsolatedRecovery, Ledger};
use super::memory::Host;
use super::{data_checks, restore, revert, swap};

/// How often the rollback is tried after one exit, if its data checks cannot run.
const ATTEMPTS_MAX: u32 = 3;

/// A refused rollback that waits for the process to exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackAtExit {
    /// The release that has failed.
    failed: Digest,
    /// The binary to roll back to.
    target: Digest,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    /// Ends when the start lock is taken.
    Locking,
    /// Ends when the target is started, the attempts have failed, or another plan takes over.
    Locked { attempts: u32 },
    /// Ends when the target responds, the verify timeout has passed, or another plan takes over.
    Verifying { since_ms: u64 },
    /// The target was installed and never responded. Ends when the failed release is back, or cannot be.
    Reinstalling,
    /// Starts the failed release again if it is down.
    Resuming,
    /// Ends when the start lock is released.
    Unlocking,
}

impl Ledger {
    /// Whether the host rolls the node back when its process next exits.
    pub fn rolls_back_at_exit(&self) -> bool {
        self.rollback_at_exit
            .is_some_and(|it| matches!(it.stage, Stage::Locking | Stage::Locked { .. }))
    }

    /// Whether a start lock serves only that rollback. The installed binary then matches the data, so
    /// the lock may be released while no daemon runs.
    pub fn locks_only_for_exit(&self) -> bool {
        let is_changing = self.binaries.swapped || self.is_committed() || self.is_restoring();
        self.rollback_at_exit.is_some() && !is_changing
    }
}

impl Host {
    /// Whether the node is unhealthy or awaits its rollback. The host then watches for crashes and keeps
    /// the secrets that it has exported from the database's memory, even after the plan has ended.
    pub fn is_failing(&self) -> bool {
        let probe = self.memory.probe.as_ref();
        probe.is_none_or(|it| !it.database.healthy) || self.ledger.rollback_at_exit.is_some()
    }
}

/// Takes the lock again, because the previous daemon may have released it. The verify timeout starts over.
pub(super) fn handle_daemon_start(context: &mut StepContext) {
    if matches!(stage(context), Some(Stage::Verifying { .. })) {
        let since_ms = context.now.ms;
        enter(context, Stage::Verifying { since_ms });
    }
    if context.ledger.rolls_back_at_exit() && context.ledger.locks_only_for_exit() {
        enter(context, Stage::Locking);
    }
}

/// Makes one transition. Returns `None` if the normal work should continue.
pub(super) fn drive(context: &mut StepContext) -> Option<Flow> {
    let pending = context.ledger.rollback_at_exit?;
    let probe = context.memory.probe.clone()?;
    let installed = probe.database.installed?;
    if must_reinstall(context, &probe, pending) {
        return is_retry_due(context).then(|| reinstall(context, &probe, pending.failed));
    }
    if awaits_response(context, &probe, pending) {
        return None;
    }
    if installed != pending.failed && pending.stage != Stage::Unlocking {
        return end_after_replacement(context, installed);
    }
    if context.ledger.rolls_back_at_exit() && is_superseded(context) {
        return Some(enter(context, Stage::Resuming));
    }
    drive_stage(context, &probe, pending)
}

/// Runs the current stage.
fn drive_stage(
    context: &mut StepContext,
    probe: &HealthProbe,
    pending: RollbackAtExit,
) -> Option<Flow> {
    let has_exited = probe.is_down() && !probe.manager.stopped_by_operator;
    match pending.stage {
        Stage::Locking => Some(set_lock(context, true)),
        Stage::Locked { attempts } => {
            let may_begin =
                has_exited && !context.ledger.has_unfinished_work() && is_retry_due(context);
            may_begin.then(|| attempt(context, probe, pending.target, attempts))
        }
        // The restore's start has released the lock, unless the files still need it.
        Stage::Verifying { .. } | Stage::Reinstalling => {
            context.ledger.rollback_at_exit = None;
            None
        }
        Stage::Resuming if has_exited => {
            data_checks::expect_unplanned_start(context);
            let start = swap::unplanned_start(context, pending.failed);
            Some(context.run_effect(EffectOwner::Cleanup, start))
        }
        Stage::Resuming => Some(enter(context, Stage::Unlocking)),
        Stage::Unlocking => is_retry_due(context).then(|| set_lock(context, false)),
    }
}

/// Ends the pending rollback, because the failed release is no longer installed.
fn end_after_replacement(context: &mut StepContext, installed: Digest) -> Option<Flow> {
    // A file that an operator has overwritten keeps its mode, and so the lock.
    if context.ledger.binaries.external == Some(installed) {
        return Some(enter(context, Stage::Unlocking));
    }
    // The rollback or plan that has installed the binary is also responsible for its start.
    context.ledger.rollback_at_exit = None;
    None
}

const fn is_retry_due(context: &StepContext) -> bool {
    context.now.ms >= context.memory.recovery.retry_at_ms
}

fn stage(context: &StepContext) -> Option<Stage> {
    context.ledger.rollback_at_exit.map(|pending| pending.stage)
}

/// Whether the last restore has ended, successfully or not.
fn has_restore_ended(context: &StepContext) -> bool {
    context.ledger.recovery == Some(IsolatedRecovery::Restored)
}

/// Whether the target is installed and does not respond.
fn is_target_unresponsive(probe: &HealthProbe, pending: RollbackAtExit) -> bool {
    probe.database.installed == Some(pending.target) && !probe.responds()
}

/// Whether the started target has yet to respond, and no plan has taken the node over.
fn awaits_response(context: &StepContext, probe: &HealthProbe, pending: RollbackAtExit) -> bool {
    let is_started = matches!(pending.stage, Stage::Verifying { .. });
    let is_taken_over = is_superseded(context) || context.ledger.is_committed();
    is_started && is_target_unresponsive(probe, pending) && !is_taken_over
}

/// Whether the failed release must be installed again, because the target has failed to start or to
/// respond in time. A release that crashes now and then is better than a database that stays down.
fn must_reinstall(context: &StepContext, probe: &HealthProbe, pending: RollbackAtExit) -> bool {
    let ledger = &context.ledger;
    let has_target_failed = match pending.stage {
        // The restore has installed the target, and has ended without a process.
        Stage::Locked { attempts } => {
            attempts > 0 && ledger.binaries.swapped && has_restore_ended(context)
        }
        Stage::Verifying { since_ms } => {
            let waited_ms = probe.at_ms.saturating_sub(since_ms);
            let has_timed_out = waited_ms >= revert::deadlines(context).verify.0;
            has_timed_out && !probe.manager.stopped_by_operator && !is_superseded(context)
        }
        // The reinstall was put off, because its data checks could not run.
        Stage::Reinstalling => ledger.recovery.is_none(),
        Stage::Locking | Stage::Resuming | Stage::Unlocking => false,
    };
    // The restore of a copy of the whole data directory is never undone.
    let is_reversible = ledger.data_copy.is_none();
    has_target_failed
        && is_target_unresponsive(probe, pending)
        && is_reversible
        && !ledger.has_unfinished_work()
}

/// Begins a restore of the failed release.
fn reinstall(context: &mut StepContext, probe: &HealthProbe, failed: Digest) -> Flow {
    enter(context, Stage::Reinstalling);
    context.ledger.recovery = None;
    restore::begin_restore(context, probe, Some(failed))
}

/// Whether the running restore brings the failed release back.
pub(super) fn is_reinstalling(context: &StepContext) -> bool {
    stage(context) == Some(Stage::Reinstalling)
}

/// Whether an operator has since given the node other work than a rollback, or has made it
/// observe-only.
fn is_superseded(context: &StepContext) -> bool {
    let applied = context.memory.applied.as_ref();
    let has_other_work = context.work().is_some_and(|work| {
        let Intent { goal, restart, .. } = &work.intent;
        // A rollback stages a saved binary, so it has no URL. Nor has a restart plan.
        let stages_rollback = matches!(goal, Goal::Stage { url: None, .. }) && !restart;
        !(work.is_rollback() || stages_rollback || *goal == Goal::Revert)
    });
    has_other_work || applied.is_some_and(|it| it.observe_only)
}

/// Begins a restore of the target after the exit. Gives up if an earlier restore was refused or has
/// failed, or if its data checks could not run `ATTEMPTS_MAX` times.
fn attempt(context: &mut StepContext, probe: &HealthProbe, target: Digest, attempts: u32) -> Flow {
    let has_failed = attempts > 0 && has_restore_ended(context);
    if has_failed || attempts >= ATTEMPTS_MAX {
        return enter(context, Stage::Resuming);
    }
    let attempts = attempts + 1;
    enter(context, Stage::Locked { attempts });
    context.ledger.recovery = None;
    restore::begin_restore(context, probe, Some(target))
}

fn set_lock(context: &mut StepContext, is_locked: bool) -> Flow {
    context.run_effect(EffectOwner::Cleanup, Effect::SetStartLock { is_locked })
}

fn enter(context: &mut StepContext, stage: Stage) -> Flow {
    if let Some(pending) = &mut context.ledger.rollback_at_exit {
        pending.stage = stage;
    }
    Flow::Continue
}

/// Schedules or advances the rollback according to the result of an effect. Runs for every effect.
pub(super) fn record_result(
    context: &mut StepContext,
    effect: &Effect,
    result: &Result<EffectOutput, Failure>,
) {
    let next = match (effect, result) {
        (_, Err(failure)) if failure.ends_with_process => return schedule(context),
        (Effect::SetStartLock { is_locked: true }, Ok(_)) => Stage::Locked { attempts: 0 },
        // The lock may have taken effect nevertheless.
        (Effect::SetStartLock { is_locked: true }, Err(_)) => Stage::Resuming,
        (Effect::SetStartLock { is_locked: false }, Ok(_)) => {
            context.ledger.rollback_at_exit = None;
            return;
        }
        (Effect::SetStartLock { is_locked: false }, Err(_)) => {
            let retry_at_ms = context.now.ms.saturating_add(revert::RECHECK_INTERVAL.0);
            context.memory.recovery.retry_at_ms = retry_at_ms;
            return;
        }
        (Effect::Start { .. }, _) if stage(context) == Some(Stage::Resuming) => Stage::Unlocking,
        (Effect::Start { .. }, Ok(_)) if is_reversible_attempt(context) => Stage::Verifying {
            since_ms: context.now.ms,
        },
        _ => return,
    };
    enter(context, next);
}

/// Whether the running restore is this rollback's own, and leaves the data directory in place. The ledger
/// forgets a data-directory copy once its binary runs, so this must be decided at the start.
fn is_reversible_attempt(context: &StepContext) -> bool {
    let ledger = &context.ledger;
    let is_attempt = matches!(stage(context), Some(Stage::Locked { attempts: 1.. }));
    is_attempt && ledger.is_restoring() && ledger.data_copy.is_none()
}

/// Schedules the rollback that was just refused, if it was automatic and the node has failed.
fn schedule(context: &mut StepContext) {
    let Some((work, probe)) = context.work().zip(context.memory.probe.as_ref()) else {
        return;
    };
    // Only an automatic rollback must keep the writes. An operator can accept their loss instead.
    let Goal::Rollback {
        target,
        is_unhealthy,
        must_keep_writes: true,
    } = &work.intent.goal
    else {
        return;
    };
    let has_failed = *is_unhealthy || context.ledger.crash_count() > 0;
    // One node of a hard fork must not change its version alone.
    let is_possible = has_failed && !work.intent.hard_fork;
    if is_possible
        && let Some(failed) = probe.database.installed
        && failed != target.digest
    {
        context.ledger.rollback_at_exit = Some(RollbackAtExit {
            failed,
            target: target.digest,
            stage: Stage::Locking,
        });
    }
}
