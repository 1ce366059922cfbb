//! Restores an earlier database binary without instructions from the leader.
//!
//! A *recovery* is what a host does on its own for a failing database. It either starts the installed
//! binary, or *restores* another binary: it installs that binary, and restarts the database with it. This
//! module carries out the restores, and reports the outcome of either kind of recovery. Three other modules
//! decide on a restore, and choose its binary:
//!
//! - `isolation`, if the host has no quorum, or a binary that was installed outside a plan is unhealthy.
//! - `fallback`, if a rollback has failed after stopping the database.
//! - `exit_rollback`, if a release has failed its update and could not be rolled back, because a stop would
//!   have lost data in its memory. The restore begins when that release's process exits.
//!
//! The data checks come first, and refuse a restore that would lose data. `Ledger::recovery` then moves
//! through these states of `IsolatedRecovery`, which despite its name serves all three cases:
//!
//! ```text
//! Restoring: Prepare -> Swap -> Stop -> Start ---> Restored (also after a failure)
//!                        |       |
//!                        |       +--> Undoing ---> Healed
//!                        +-----------------------> Healed
//! ```
//!
//! `Prepare` copies the binary next to the install path, and `Swap` renames it into place. The lower
//! branches abandon the restore, because the database has recovered before its stop.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::fleet::observation::{Notice, Report};

use super::action::{BinarySource, Effect};
use super::context::{Flow, StepContext};
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::{EffectOwner, IsolatedRecovery};
use super::part::{Part, RestorePart, UndoPart};
use super::{
    cleanup, data_checks, data_loss, exit_rollback, fallback, isolation, probes, reports, restart,
};

/// The state of a recovery that is kept only in memory. `IsolatedRecovery`, in the ledger, is its durable
/// progress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecoveryAttempt {
    pub stage: RestoreStage,
    /// The host had no quorum when the recovery began.
    pub began_isolated: bool,
    /// The earliest time to try a restore again.
    pub retry_at_ms: u64,
    /// The generation of the rollback intent whose failure `fallback` has already tried to undo.
    pub fallback_for: Option<Generation>,
}

/// What this daemon has learned during the current restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreStage {
    /// The data checks have not allowed the restore yet. If they cannot run, `Ledger::recovery` is reset to
    /// `previous`, its value before the restore.
    Unchecked { previous: Option<IsolatedRecovery> },
    /// The data checks have allowed the restore.
    Allowed,
    /// The restored binary did not start. The next start is made without the firewall rules that shut
    /// clients out, in case they are the cause.
    FailedToStart,
}

impl Default for RestoreStage {
    fn default() -> Self {
        Self::Unchecked { previous: None }
    }
}

/// Whether the delay after a postponed attempt at recovery has passed.
pub(super) const fn is_retry_due(context: &StepContext) -> bool {
    context.now.ms >= context.memory.recovery.retry_at_ms
}

/// Starts a restore of the binary `digest`. There is nothing to restore if `digest` is `None`, if that
/// binary is already installed, or if returning to it would discard client writes. The recovery then ends
/// at once in the state `Restored`, which means that the host takes no further action.
pub(super) fn begin_restore(
    context: &mut StepContext,
    probe: &HealthProbe,
    digest: Option<Digest>,
) -> Flow {
    let to_restore = digest.filter(|digest| {
        probe.database.installed != Some(*digest)
            && !data_loss::rollback_loses_writes(context, *digest)
    });
    context.memory.recovery.began_isolated = context.is_isolated();
    context.memory.recovery.stage = RestoreStage::Unchecked {
        previous: context.ledger.recovery,
    };
    context.ledger.recovery = Some(match to_restore {
        Some(digest) => IsolatedRecovery::Restoring {
            part: RestorePart::Prepare,
            digest,
        },
        None => IsolatedRecovery::Restored,
    });
    Flow::Continue
}

/// Runs the next part of a restore.
pub(super) fn drive_restore(context: &mut StepContext, part: RestorePart, digest: Digest) -> Flow {
    if matches!(part, RestorePart::Swap | RestorePart::Stop) {
        // Check again before each disruptive part, because the database may have recovered and have
        // clients. The leader does not count this node as unavailable, so a stop could leave too few nodes
        // serving.
        let Some(probe) = probes::recent_probe(context) else {
            return Flow::Wait;
        };
        if !isolation::may_stop(context, &probe)
            || data_loss::rollback_loses_writes(context, digest)
        {
            return abandon_restore(context, part, &probe);
        }
    }
    let effect = match part {
        // The data checks run before the first part.
        RestorePart::Prepare if context.memory.recovery.stage != RestoreStage::Allowed => {
            let deadlines = context.deadlines();
            let task = DataTask {
                start_timeout: deadlines.verify,
                stop_timeout: deadlines.stop,
                ..DataTask::recovery(digest)
            };
            data_checks::begin_protection(context, task)
        }
        RestorePart::Prepare => prepare_effect(context, digest, BinarySource::Backup),
        RestorePart::Swap => swap_effect(context, digest),
        RestorePart::Stop => Effect::Stop {
            timeout: context.deadlines().stop,
            stays_down: false,
        },
        RestorePart::Start => restart::unplanned_start(context, digest),
    };
    context.run_effect(EffectOwner::IsolatedRecovery, effect)
}

/// Ends the restore before `part`, and leaves the running process alone. If the binary has been swapped
/// already, begins to undo the swap.
fn abandon_restore(context: &mut StepContext, part: RestorePart, probe: &HealthProbe) -> Flow {
    let has_swapped = part == RestorePart::Stop;
    context.ledger.recovery = match probe.database.digest {
        Some(running) if has_swapped => Some(IsolatedRecovery::Undoing {
            part: UndoPart::Prepare,
            digest: running,
        }),
        // The database has recovered. The state `Healed` records that, so that the host does not start
        // another restore if the database briefly fails again.
        _ if probe.responds() => Some(IsolatedRecovery::Healed),
        // The database has not recovered, so a later recovery may start over.
        _ => None,
    };
    Flow::Continue
}

/// Runs the next part of undoing the swap of an abandoned restore: prepares the running binary, `digest`,
/// and swaps it back into place.
pub(super) fn undo_restore(context: &mut StepContext, part: UndoPart, digest: Digest) -> Flow {
    let probe = context.memory.probe.as_ref();
    let installed = probe.and_then(|probe| probe.database.installed);
    if part == UndoPart::Done || installed == Some(digest) {
        context.ledger.recovery = Some(IsolatedRecovery::Healed);
        context.ledger.binaries.swapped = false;
        return Flow::Continue;
    }
    let effect = if part == UndoPart::Prepare {
        prepare_effect(context, digest, BinarySource::Running)
    } else {
        swap_effect(context, digest)
    };
    context.run_effect(EffectOwner::IsolatedRecovery, effect)
}

/// Returns the effect that copies the binary `digest` next to the install path, and notes that copy in the
/// ledger.
fn prepare_effect(context: &mut StepContext, digest: Digest, from: BinarySource) -> Effect {
    context.ledger.binaries.prepared = Some(digest);
    let timeout = context.deadlines().backup;
    Effect::Prepare {
        digest,
        from,
        timeout,
    }
}

/// Returns the effect that renames the prepared file into place, and records the swap.
fn swap_effect(context: &mut StepContext, digest: Digest) -> Effect {
    context.ledger.binaries.swapped = true;
    Effect::Swap {
        digest,
        // In a plan, the swap must happen before its permit expires. A recovery has no permit, so it has no
        // deadline.
        not_after_ms: None,
        locked: false,
    }
}

/// Handles the result of a recovery effect, and reports the outcome when the recovery ends.
pub(super) fn handle_recovery_result(
    context: &mut StepContext,
    effect: &Effect,
    result: &Result<EffectOutput, Failure>,
) {
    match context.ledger.recovery {
        Some(IsolatedRecovery::Restoring { part, digest }) => match result {
            Ok(_) => complete_restore_part(context, effect, part, digest),
            Err(failure) => handle_restore_failure(context, effect, failure, digest),
        },
        Some(IsolatedRecovery::Undoing { part, digest }) => {
            let part = Part::from(part).following().into();
            // If reinstalling the running binary fails, end the recovery. Either its process has exited,
            // and there is no running binary left to copy, or the process still runs, and `status` shows
            // the operator that the installed and running binaries differ.
            context.ledger.recovery = match result {
                Ok(_) => Some(IsolatedRecovery::Undoing { part, digest }),
                Err(_) => None,
            };
        }
        // No restore is in progress, so the effect was a plain start of the installed binary.
        _ => {
            let outcome = match result {
                Ok(_) => "started the installed binary".to_owned(),
                Err(failure) => format!("failed to start the installed binary: {}", failure.detail),
            };
            report_outcome(context, None, &outcome);
        }
    }
}

/// Advances the restore after a successful effect. The restore ends once the database has been started.
fn complete_restore_part(
    context: &mut StepContext,
    effect: &Effect,
    part: RestorePart,
    digest: Digest,
) {
    if matches!(effect, Effect::Data(_)) {
        // The data checks precede the first part.
        context.memory.recovery.stage = RestoreStage::Allowed;
    } else if part == RestorePart::Start {
        let binary = describe_binary(context);
        let outcome = format!("restored {binary} ({}) and started it", digest.short());
        end_restore(context, digest, &outcome);
    } else {
        let part = Part::from(part).following().into();
        context.ledger.recovery = Some(IsolatedRecovery::Restoring { part, digest });
    }
}

/// Handles a failed effect. Postpones the restore if its data checks hit a temporary error, repeats a
/// failed start once without the firewall rules, and otherwise ends the restore.
fn handle_restore_failure(
    context: &mut StepContext,
    effect: &Effect,
    failure: &Failure,
    digest: Digest,
) {
    let is_temporary = matches!(failure.kind, FailureKind::Transient | FailureKind::DiskFull);
    let is_fenced = context.ledger.data.holds_writes;
    match effect {
        Effect::Data(_) if is_temporary => postpone_restore(context),
        // The start failed while the firewall rules shut clients out, and those rules may be the cause.
        // `steps_aside` is set for a start that already ran without them.
        Effect::Start {
            steps_aside: false, ..
        } if is_fenced => {
            context.memory.recovery.stage = RestoreStage::FailedToStart;
        }
        _ => {
            let binary = describe_binary(context);
            let outcome = format!(
                "failed to restore {binary}: {}: {}",
                effect.name(),
                failure.detail
            );
            end_restore(context, digest, &outcome);
        }
    }
}

/// Postpones a restore whose data checks could not run. It resets `Ledger::recovery`, so that the host can
/// act on the leader's intents until the retry.
const fn postpone_restore(context: &mut StepContext) {
    let attempt = &mut context.memory.recovery;
    attempt.retry_at_ms = context.now.ms.saturating_add(cleanup::RECHECK_INTERVAL.0);
    if let RestoreStage::Unchecked { previous } = attempt.stage {
        context.ledger.recovery = previous;
    }
}

fn end_restore(context: &mut StepContext, digest: Digest, outcome: &str) {
    context.ledger.recovery = Some(IsolatedRecovery::Restored);
    report_outcome(context, Some(digest), outcome);
}

/// Names the binary that is being restored, for a report. That is normally the last good binary. But if the
/// binary that `exit_rollback` restored does not work, that module restores the failed release again.
fn describe_binary(context: &StepContext) -> &'static str {
    if exit_rollback::is_reinstalling(context) {
        "the failed release"
    } else {
        "the last good binary"
    }
}

/// Reports what the host did, and why. `restored` is the binary of the restore, if there was one.
fn report_outcome(context: &mut StepContext, restored: Option<Digest>, outcome: &str) {
    let is_fallback = restored.is_some() && restored == fallback::binary(context);
    // The quorum may have returned since the recovery began.
    let was_isolated = context.is_isolated() || context.memory.recovery.began_isolated;
    let notice = if is_fallback || exit_rollback::is_reinstalling(context) {
        let detail = format!("the rollback failed after the stop, so this host {outcome}");
        Notice::ActedIsolated { detail }
    } else if context.ledger.rollback_at_exit.is_some() {
        let detail = format!("the failed release exited, so this host {outcome}");
        Notice::ActedIsolated { detail }
    } else if was_isolated {
        let detail = format!("while it had no quorum, this host {outcome}");
        Notice::ActedIsolated { detail }
    } else {
        let detail = format!(
            "a binary installed outside aegis-updates did not become healthy; this host {outcome}"
        );
        Notice::ExternalChange { detail }
    };
    reports::report(context, Report::Noticed(notice));
}
