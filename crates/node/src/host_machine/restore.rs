//! Restores an earlier database binary without instructions from the leader, and reports the
//! outcome of any such recovery. `isolation` decides when a restore is allowed, and chooses the
//! binary.
//!
//! The data checks come first, and refuse a restore that would lose data. A restore then has four
//! parts: copy the binary next to the install path (prepare), rename it into place (swap), stop the
//! database, and start it again. If the database recovers before the stop, the restore is abandoned
//! and the swap is undone. Progress is stored in the ledger, the host's durable state.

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
    data_checks, data_loss, exit_rollback, fallback, isolation, probes, reports, revert, swap,
};

/// The volatile state of a recovery. `IsolatedRecovery` is its durable progress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecoveryAttempt {
    pub stage: RestoreStage,
    /// The host had no quorum when the recovery began.
    pub began_isolated: bool,
    /// The earliest time to try a restore again.
    pub retry_at_ms: u64,
    /// The generation whose failed rollback this daemon has tried to undo. See `fallback`.
    pub fallback_for: Option<Generation>,
}

/// What this daemon has learned during the current restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreStage {
    /// Ends when the data checks allow the restore. If they cannot run, the recovery returns to
    /// `previous`.
    Unchecked { previous: Option<IsolatedRecovery> },
    /// The data checks have allowed the restore.
    Allowed,
    /// The restored binary did not start, so its next start is made without the firewall rules.
    FailedToStart,
}

impl Default for RestoreStage {
    fn default() -> Self {
        Self::Unchecked { previous: None }
    }
}

/// Starts a restore, unless there is no target, it is already installed, or it would discard
/// client writes.
pub(super) fn begin_restore(
    context: &mut StepContext,
    probe: &HealthProbe,
    digest: Option<Digest>,
) -> Flow {
    let candidate = digest.filter(|digest| probe.database.installed != Some(*digest));
    let candidate = candidate.filter(|digest| !data_loss::rollback_loses_writes(context, *digest));
    context.memory.recovery.began_isolated = context.is_isolated();
    context.memory.recovery.stage = RestoreStage::Unchecked {
        previous: context.ledger.recovery,
    };
    context.ledger.recovery = Some(match candidate {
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
        // The database may have recovered and have clients. The leader does not count this node
        // as unavailable, so stopping it could take down too many.
        let Some(probe) = probes::recent_probe(context) else {
            return Flow::Wait;
        };
        let should_abandon = !isolation::may_stop(context, &probe)
            || data_loss::rollback_loses_writes(context, digest);
        if should_abandon {
            // If the swap has happened, reinstall the running binary. Otherwise just end the
            // restore.
            let running = probe.database.digest.filter(|_| part == RestorePart::Stop);
            let undoing = running.map(|digest| IsolatedRecovery::Undoing {
                part: UndoPart::Prepare,
                digest,
            });
            context.ledger.recovery =
                undoing.or(probe.responds().then_some(IsolatedRecovery::Healed));
            return Flow::Continue;
        }
    }
    let effect = match part {
        RestorePart::Prepare if context.memory.recovery.stage != RestoreStage::Allowed => {
            let deadlines = revert::deadlines(context);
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
            timeout: revert::deadlines(context).stop,
            stays_down: false,
        },
        RestorePart::Start => swap::unplanned_start(context, digest),
    };
    context.run_effect(EffectOwner::IsolatedRecovery, effect)
}

/// Reinstalls the running binary after an abandoned restore.
pub(super) fn undo_restore(context: &mut StepContext, part: UndoPart, digest: Digest) -> Flow {
    let installed = context
        .memory
        .probe
        .as_ref()
        .and_then(|probe| probe.database.installed);
    if part == UndoPart::Done || installed == Some(digest) {
        (context.ledger.recovery, context.ledger.binaries.swapped) =
            (Some(IsolatedRecovery::Healed), false);
        return Flow::Continue;
    }
    let effect = if part == UndoPart::Prepare {
        prepare_effect(context, digest, BinarySource::Running)
    } else {
        swap_effect(context, digest)
    };
    context.run_effect(EffectOwner::IsolatedRecovery, effect)
}

/// Returns the effect that copies `digest` next to the install path, and records the file.
fn prepare_effect(context: &mut StepContext, digest: Digest, from: BinarySource) -> Effect {
    context.ledger.binaries.prepared = Some(digest);
    let timeout = revert::deadlines(context).backup;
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
        // No permit covers a recovery, so there is no lease to expire.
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
    if let Some(IsolatedRecovery::Undoing { part, digest }) = context.ledger.recovery {
        let part = Part::from(part).following().into();
        // Give up on a failure. Either the process has exited, or `status` shows that the
        // installed and running binaries differ.
        context.ledger.recovery = result
            .is_ok()
            .then_some(IsolatedRecovery::Undoing { part, digest });
        return;
    }
    // Advance an unfinished restore. Otherwise the recovery has ended, so describe its outcome.
    // `restoring` is `None` if the recovery only started the installed binary.
    let restoring = match context.ledger.recovery {
        Some(IsolatedRecovery::Restoring { part, digest }) => Some((part, digest)),
        _ => None,
    };
    let is_protection = matches!(effect, Effect::Data(_));
    let is_reinstalling = exit_rollback::is_reinstalling(context);
    let binary = match is_reinstalling {
        true => "the failed release",
        false => "the last good binary",
    };
    let memory = &mut *context.memory;
    let outcome = match (restoring, result) {
        (_, Ok(_)) if is_protection => return memory.recovery.stage = RestoreStage::Allowed,
        // The cause may go away. Until the retry, the leader's work is not held up.
        (_, Err(failure))
            if is_protection
                && matches!(failure.kind, FailureKind::Transient | FailureKind::DiskFull) =>
        {
            memory.recovery.retry_at_ms = context.now.ms.saturating_add(revert::RECHECK_INTERVAL.0);
            if let RestoreStage::Unchecked { previous } = memory.recovery.stage {
                context.ledger.recovery = previous;
            }
            return;
        }
        (Some(_), Err(_))
            if context.ledger.data.holds_writes
                && matches!(
                    effect,
                    Effect::Start {
                        steps_aside: false,
                        ..
                    }
                ) =>
        {
            return memory.recovery.stage = RestoreStage::FailedToStart;
        }
        (Some((part, digest)), Ok(_)) if part != RestorePart::Start => {
            let part = Part::from(part).following().into();
            context.ledger.recovery = Some(IsolatedRecovery::Restoring { part, digest });
            return;
        }
        (Some((_, digest)), Ok(_)) => {
            format!("restored {binary} ({}) and started it", digest.short())
        }
        (None, Ok(_)) => "started the installed binary".to_owned(),
        (Some(_), Err(failure)) => {
            format!(
                "failed to restore {binary}: {}: {}",
                effect.name(),
                failure.detail
            )
        }
        (None, Err(failure)) => {
            format!("failed to start the installed binary: {}", failure.detail)
        }
    };
    if restoring.is_some() {
        context.ledger.recovery = Some(IsolatedRecovery::Restored);
    }
    // With a quorum, the restore undid an external change, so it is reported as a follow-up to
    // that change. The quorum may also have returned since the recovery began.
    reports::report(
        context,
        Report::Noticed(
            if is_reinstalling
                || restoring.is_some_and(|(_, digest)| fallback::binary(context) == Some(digest))
            {
                Notice::ActedIsolated {
                    detail: format!("the rollback failed after the stop, so this host {outcome}"),
                }
            } else if context.ledger.rollback_at_exit.is_some() {
                Notice::ActedIsolated {
                    detail: format!("the failed release exited, so this host {outcome}"),
                }
            } else if context.is_isolated() || context.memory.recovery.began_isolated {
                Notice::ActedIsolated {
                    detail: format!("while it had no quorum, this host {outcome}"),
                }
            } else {
                Notice::ExternalChange {
                    detail: format!(
                        "a binary installed outside aegis-updates did not become healthy; this host {outcome}"
                    ),
                }
            },
        ),
    );
}
