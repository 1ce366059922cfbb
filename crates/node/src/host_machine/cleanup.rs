//! Puts the host in order while it has no unfinished work, so that no node stays down or drained after a plan
//! has ended. The cleanup needs no permit, because it never disrupts a running database.
//!
//! For example, an update fails its verification, the operator cancels the plan, and the database then becomes
//! healthy. The cleanup runs the data checks that are due, and returns the node to rotation.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::base::limits::RECONNECT_GRACE;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::data_effect::DataEffect;
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::EffectOwner;
use super::{data_checks, data_loss, intents, isolation, restart};

const RETRY_INTERVAL: Millis = Millis(1_000);
/// The delay before the host repeats an effect outside a plan whose failure may last a while, such as a
/// `Compare`, or a start on a full disk.
pub(super) const RECHECK_INTERVAL: Millis = Millis(5_000);
const BACKUP_RETRY_INTERVAL: Millis = Millis(60_000);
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
    if !context.ledger.has_failed_after_commit_point() || !intents::is_plan_active(context) {
        return false;
    }
    // The wait begins at the failure, or at a later recovery, because a database that has crashed may crash
    // again. A start on request or at boot is no such warning, so then only a later start of the daemon counts.
    let renewed_at_ms = if probe.manager.started_on_request {
        context.memory.started_ms
    } else {
        context.memory.health.healthy_since_ms()
    };
    let renewed_at_ms = renewed_at_ms.unwrap_or(context.now.ms);
    let failed_at_ms = context.work().map_or(0, |work| work.since_ms);
    context.elapsed(renewed_at_ms.max(failed_at_ms)) < ROLLBACK_GRACE.0
}

/// Starts the database, once, if it is down after a failed update or rollback whose plan has
/// ended.
///
/// For example, a database ignores the request to stop, which fails the work, and crashes much later. Its
/// process manager was told to stop it, and no plan covers the node, so nothing else would start it.
fn start_abandoned_database(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    let is_abandoned = context.ledger.has_failed_after_commit_point()
        && !intents::is_plan_active(context)
        && !isolation::is_in_unresolved_hard_fork(context);
    // `awaits_restore` means that a database backup is only partly loaded, so a start could corrupt the
    // data.
    let is_startable = probe.is_down()
        && !probe.manager.stopped_by_operator
        && !isolation::awaits_restore(context, probe);
    let generation = context.ledger.newest_generation;
    let was_attempted = context.memory.cleanup.restarted_for == Some(generation);
    if !is_abandoned || !is_startable || was_attempted {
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
    context.memory.cleanup.restarted_for = Some(generation);
    data_checks::expect_unplanned_start(context);
    Some(context.run_effect(
        EffectOwner::Cleanup,
        restart::unplanned_start(context, digest),
    ))
}

/// Saves a copy of the running binary once it is known to be good. The database can then be
/// started again even if the installed file is replaced or deleted.
fn back_up_good_binary(context: &mut StepContext, probe: &HealthProbe) -> Option<Flow> {
    let digest = context.ledger.binaries.last_good_digest()?;
    let is_due = context.ledger.binaries.backed_up != Some(digest)
        && context.now.ms >= context.memory.cleanup.backup_retry_at_ms;
    if !is_due || probe.database.digest != Some(digest) {
        return None;
    }
    let timeout = context.deadlines().backup;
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
