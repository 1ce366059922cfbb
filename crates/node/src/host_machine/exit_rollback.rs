//! Rolls a failed node back when its database process next exits.
//!
//! After a failed update, the plan rolls the node back automatically. The data checks refuse that rollback
//! if stopping the database would lose data that it holds only in memory, and the failed release keeps
//! running. But once the process has exited, for example in a crash, that data is gone anyway, and the
//! rollback can proceed.
//!
//! The *failed release* is the binary that runs, and the *target* is the binary to roll back to.
//!
//! A process manager restarts a database faster than a probe notices the exit. Clients would then fill the
//! new process's memory, and the rollback would be refused again. The host therefore takes the *start lock*
//! while the process still runs: it removes the installed binary's execute permission. When the daemon
//! itself shuts down, it releases the lock, because nothing could otherwise start the database after a
//! crash. The next daemon takes the lock again.
//!
//! ```text
//! Locking -> Locked -- exit, restore the target --> Verifying -- it responds --> done
//!              |  |                                     | no response
//!              |  +-- the target does not start --> Reinstalling (the failed release) --> done
//!              +-- refused or superseded --> Resuming (the failed release) -> Unlocking --> done
//! ```
//!
//! The rollback is *superseded* if an operator gives the node other work first. The leader takes no part in
//! any of this.
//!
//! Here, a *restore* installs a binary, runs the data checks and starts the database. This module only
//! begins one. The module `restore` performs it, and keeps its progress in `ledger.recovery`.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::{EffectOutput, Failure, HealthProbe};
use super::ledger::{EffectOwner, IsolatedRecovery, Ledger};
use super::memory::Host;
use super::{cleanup, data_checks, restart, restore};

/// The most restores that are begun after one exit. A restore is repeated only if its data checks could not
/// run.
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
    /// The host is taking the start lock.
    Locking,
    /// The host waits for the exit, and then restores the target. `attempts` counts the restores begun.
    /// Ends when the target is started, the attempts have failed, or the rollback is superseded.
    Locked { attempts: u32 },
    /// The target was started at `since_ms`. Ends when the target responds, the plan's timeout for
    /// verifying a start has passed, or another plan takes over.
    Verifying { since_ms: u64 },
    /// The target was installed and never responded, so the host restores the failed release. Ends when
    /// that restore has succeeded or failed.
    Reinstalling,
    /// The rollback was given up. The host starts the failed release again if it is down.
    Resuming,
    /// The host is releasing the start lock.
    Unlocking,
}

impl Ledger {
    /// Whether the host rolls the node back when its process next exits.
    pub fn rolls_back_at_exit(&self) -> bool {
        self.rollback_at_exit
            .is_some_and(|it| matches!(it.stage, Stage::Locking | Stage::Locked { .. }))
    }

    /// Whether this pending rollback is the only reason for the start lock. A plan or a restore also takes
    /// the lock while it changes the binary, because the data files may not suit that binary yet. If
    /// neither is doing so, a daemon that shuts down may safely release the lock.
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

/// Resumes after a restart of the daemon. Takes the start lock again, because the previous daemon may have
/// released it, and restarts the verify timeout of a target that was already started.
pub(super) fn handle_daemon_start(context: &mut StepContext) {
    if matches!(stage(context), Some(Stage::Verifying { .. })) {
        let since_ms = context.now.ms;
        enter(context, Stage::Verifying { since_ms });
    }
    if context.ledger.rolls_back_at_exit() && context.ledger.locks_only_for_exit() {
        enter(context, Stage::Locking);
    }
}

/// Advances the pending rollback by one step. Returns `None` if there is nothing to do now, so that the
/// state machine continues with the node's intent.
pub(super) fn drive(context: &mut StepContext) -> Option<Flow> {
    let pending = context.ledger.rollback_at_exit?;
    let probe = context.memory.probe.clone()?;
    let installed = probe.database.installed?;
    // The first three cases apply once the failed release is no longer installed: the target has failed, the
    // target is still starting, or nothing is left to roll back.
    if must_reinstall(context, &probe, pending) {
        return restore::is_retry_due(context).then(|| reinstall(context, &probe, pending.failed));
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
            let may_begin = has_exited
                && !context.ledger.has_unfinished_work()
                && restore::is_retry_due(context);
            may_begin.then(|| restore_target(context, probe, pending.target, attempts))
        }
        // The checks in `drive` found nothing left to wait for or to undo, so the pending rollback ends. It
        // does not release the start lock. The restore has done that to start its binary, or has kept the
        // lock on purpose because the data files are not ready for a start.
        Stage::Verifying { .. } | Stage::Reinstalling => {
            context.ledger.rollback_at_exit = None;
            None
        }
        Stage::Resuming if has_exited => {
            data_checks::expect_unplanned_start(context);
            let start = restart::unplanned_start(context, pending.failed);
            Some(context.run_effect(EffectOwner::Cleanup, start))
        }
        Stage::Resuming => Some(enter(context, Stage::Unlocking)),
        Stage::Unlocking => restore::is_retry_due(context).then(|| set_lock(context, false)),
    }
}

/// Ends the pending rollback, because the failed release is no longer installed.
fn end_after_replacement(context: &mut StepContext, installed: Digest) -> Option<Flow> {
    // `external` is a binary that was installed outside aegis-updates. If an operator has overwritten the
    // locked file in place, the file still lacks its execute permission, so the host must release the lock.
    if context.ledger.binaries.external == Some(installed) {
        return Some(enter(context, Stage::Unlocking));
    }
    // Otherwise this rollback or a plan has installed the binary, and that code also starts it.
    context.ledger.rollback_at_exit = None;
    None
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
            let has_timed_out = waited_ms >= context.deadlines().verify.0;
            has_timed_out && !probe.manager.stopped_by_operator && !is_superseded(context)
        }
        // A restore whose data checks could not run clears `recovery`. The reinstall must then begin again.
        Stage::Reinstalling => ledger.recovery.is_none(),
        Stage::Locking | Stage::Resuming | Stage::Unlocking => false,
    };
    // With `--back-up-data`, the update copies the whole data directory (`data_copy`), and the rollback
    // replaces the directory with that copy. The host never undoes such a replacement, so it then does not
    // reinstall the failed release.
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

/// Whether an operator has since given the node work that is not a rollback or a revert, or has made the
/// node observe-only, which forbids restarts.
fn is_superseded(context: &StepContext) -> bool {
    let applied = context.memory.applied.as_ref();
    let has_other_work = context.work().is_some_and(|work| {
        !(work.is_rollback() || work.stages_rollback() || work.intent.goal == Goal::Revert)
    });
    has_other_work || applied.is_some_and(|it| it.observe_only)
}

/// Begins a restore of the target after the exit. Gives up if an earlier restore was refused or has
/// failed, or if its data checks could not run `ATTEMPTS_MAX` times.
fn restore_target(
    context: &mut StepContext,
    probe: &HealthProbe,
    target: Digest,
    attempts: u32,
) -> Flow {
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

/// Moves the pending rollback to `stage`.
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
        // The data checks have refused, only to protect data that the running process holds in memory.
        (_, Err(failure)) if failure.ends_with_process => return schedule(context),
        (Effect::SetStartLock { is_locked: true }, Ok(_)) => Stage::Locked { attempts: 0 },
        // The lock may have taken effect despite the error. Give up through `Resuming`, which leads to
        // `Unlocking`.
        (Effect::SetStartLock { is_locked: true }, Err(_)) => Stage::Resuming,
        (Effect::SetStartLock { is_locked: false }, Ok(_)) => {
            context.ledger.rollback_at_exit = None;
            return;
        }
        (Effect::SetStartLock { is_locked: false }, Err(_)) => {
            let retry_at_ms = context.now.ms.saturating_add(cleanup::RECHECK_INTERVAL.0);
            context.memory.recovery.retry_at_ms = retry_at_ms;
            return;
        }
        // Release the lock whether or not the failed release has started.
        (Effect::Start { .. }, _) if stage(context) == Some(Stage::Resuming) => Stage::Unlocking,
        (Effect::Start { .. }, Ok(_)) if is_reversible_attempt(context) => Stage::Verifying {
            since_ms: context.now.ms,
        },
        _ => return,
    };
    enter(context, next);
}

/// Whether the running restore is an attempt of this rollback, and does not replace the data directory with
/// a `--back-up-data` copy. Only such an attempt enters `Verifying`, from which it can be undone.
///
/// This must be decided when the target starts, because `data_copy` is cleared once the target runs.
fn is_reversible_attempt(context: &StepContext) -> bool {
    let ledger = &context.ledger;
    let is_attempt = matches!(stage(context), Some(Stage::Locked { attempts: 1.. }));
    is_attempt && ledger.is_restoring() && ledger.data_copy.is_none()
}

/// Schedules the rollback that was just refused to run at the process's exit. It does so only if the
/// rollback was automatic, and the node is unhealthy or has crashed.
fn schedule(context: &mut StepContext) {
    let (Some(work), Some(probe)) = (context.work(), &context.memory.probe) else {
        return;
    };
    // `must_keep_writes` marks an automatic rollback. A rollback that an operator has requested is not
    // scheduled, because the operator can repeat the command and accept the loss.
    let Goal::Rollback {
        target,
        is_unhealthy,
        must_keep_writes: true,
    } = &work.intent.goal
    else {
        return;
    };
    let has_failed = *is_unhealthy || context.ledger.crash_count() > 0;
    // In a hard fork all nodes must run the same version, so no node may roll back alone.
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
