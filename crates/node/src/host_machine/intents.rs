//! Decides when the host takes on a new intent, and keeps the ledger in line with the cluster state.
//!
//! `AppliedState` is this node's part of that state, as the local replica has applied it. The host accepts
//! only a higher generation than its own, and never while an effect of the previous one is running, so that
//! two generations cannot act at once.

use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{Notice, Report};

use super::action::{Action, Effect};
use super::context::StepContext;
use super::data_effect::DataEffect;
use super::input::AppliedState;
use super::ledger::{EffectOwner, IsolatedRecovery, Work};
use super::{reports, revert};

/// Stores a new `AppliedState`, and brings the ledger (the host's durable record of its work) up to date
/// with it.
///
/// The host numbers its reports, and `applied.sequence` is the highest number that the cluster has applied.
/// If that is higher than the ledger's own number, the ledger was lost or restored from an old copy.
pub(super) fn handle_applied_state(context: &mut StepContext, applied: AppliedState) {
    if applied.sequence > context.ledger.reports.sequence {
        discard_stale_work(context, &applied);
    }
    // If the ledger is behind the log, continue from the log's sequence number. The log would
    // reject lower ones.
    context.ledger.reports.sequence = context.ledger.reports.sequence.max(applied.sequence);
    // A restored ledger reuses sequence numbers, so the cluster may have ignored its reports of data loss
    // as duplicates. Find those losses before `prune_outbox` drops the reports that look delivered, and
    // report them again below.
    let missed_losses = reports::missed_losses(context, &applied);
    reports::prune_outbox(context, &applied);
    context
        .ledger
        .reports
        .recorded_losses
        .clone_from(&applied.losses);
    context.ledger.binaries.accepted = applied.accepted;
    update_deadlines(context, &applied);
    context.memory.applied = Some(applied);
    for loss in missed_losses {
        reports::report(context, Report::Noticed(Notice::DataLost(loss)));
    }
}

/// Applies timeouts that an operator changed for the current work.
fn update_deadlines(context: &mut StepContext, applied: &AppliedState) {
    let (Some(intent), Some(work)) = (&applied.intent, &mut context.ledger.work) else {
        return;
    };
    if intent.generation == work.intent.generation {
        work.intent.deadlines.clone_from(&intent.deadlines);
    }
}

/// Discards outdated work from a ledger that was restored from an old copy.
///
/// A permit is *open* from its grant until the host reports the work's result. If the cluster has no open
/// permit for the ledger's work, that work has ended since the copy was made, or has not disrupted the
/// database yet. Resuming it could restart a serving database that the leader does not count as
/// unavailable. The work is kept if the ledger shows an effect in progress.
fn discard_stale_work(context: &mut StepContext, applied: &AppliedState) {
    let has_open_permit = |work: &Work| {
        let mut permits = applied.open_permits.iter();
        permits.any(|permit| permit.generation == work.intent.generation)
    };
    if context.ledger.in_flight.is_none() {
        context.ledger.work.take_if(|work| !has_open_permit(work));
    }
}

/// Makes the intent of the newest generation the current work. It does nothing yet in three cases:
///
/// - An effect is running.
/// - The host is swapping binaries to recover an unhealthy database outside a plan (`IsolatedRecovery`).
/// - `may_supersede` forbids replacing the current work.
pub(super) fn accept_new_generation(context: &mut StepContext) {
    let Some(applied) = newer_applied_state(context) else {
        return;
    };
    let busy = context.ledger.in_flight.is_some()
        || matches!(
            context.ledger.recovery,
            Some(IsolatedRecovery::Restoring { .. } | IsolatedRecovery::Undoing { .. })
        );
    if busy || !may_supersede(context, &applied) {
        return;
    }
    context.ledger.newest_generation = applied.generation;
    context.memory.retry_at_ms = 0;
    let intent = applied
        .intent
        .filter(|intent| intent.generation == applied.generation);
    match intent {
        Some(intent) => context.ledger.work = Some(Work::new(intent, context.now.ms)),
        // The new generation has no intent: an operator has withdrawn the node's work, or the plan no
        // longer needs the node. Revert the work, and report no result, because the leader expects none.
        None if context.ledger.has_unfinished_work() => revert::begin_revert(context, None),
        None => {}
    }
}

/// Cancels the running effect if a newer generation is waiting for it to end, and if the effect can be
/// interrupted safely.
///
/// A host that has lost contact with the quorum cannot get a permit for the restart. It therefore also
/// cancels a wait for clients to drain, so that the node can return to rotation.
pub(super) fn cancel_if_superseded(context: &mut StepContext) {
    let Some(in_flight) = &context.ledger.in_flight else {
        return;
    };
    let id = in_flight.id;
    let is_cancelled = context.memory.cancelled == Some(id);
    if is_cancelled
        || in_flight.owner != EffectOwner::Work
        || !is_cancellable(context, &in_flight.effect)
    {
        return;
    }
    let superseded =
        newer_applied_state(context).is_some_and(|applied| may_supersede(context, &applied));
    let is_drain_wait = matches!(in_flight.effect, Effect::WaitDrained { .. });
    if superseded || (is_drain_wait && context.is_isolated()) {
        context.memory.cancelled = Some(id);
        context.actions.push(Action::Cancel { id });
    }
}

fn is_cancellable(context: &StepContext, effect: &Effect) -> bool {
    match effect {
        Effect::Stage { .. }
        | Effect::WaitDrained { .. }
        | Effect::Data(DataEffect::Rehearse(_)) => true,
        // `Compare` checks the data after a restart. If it outlasts the deadline for verification, the
        // leader marks the node as failed and orders a rollback. A hung `Compare` must then be cancelled,
        // or that rollback could never start.
        Effect::Data(DataEffect::Compare) => context.work().is_some_and(|work| {
            context.elapsed(work.since_ms) >= work.intent.deadlines.checked_verifying_max().0
        }),
        _ => false,
    }
}

/// Returns the replicated state if it has a generation that this host has not accepted yet.
fn newer_applied_state(context: &StepContext) -> Option<AppliedState> {
    let newest = context.ledger.newest_generation;
    let applied = context.memory.applied.as_ref();
    applied
        .filter(|applied| applied.generation > newest)
        .cloned()
}

/// Whether the new generation may replace the current work. Once the work has passed its commit point
/// (`is_committed`), only a rollback may replace it. Any other work could leave the node stopped, or with a
/// swapped binary that was never started.
fn may_supersede(context: &StepContext, applied: &AppliedState) -> bool {
    let supersedes = |goal: &Goal| match goal {
        Goal::Rollback { .. } => true,
        Goal::Revert | Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain => false,
    };
    let intent = applied.intent.as_ref();
    let is_rollback = intent.is_some_and(|intent| supersedes(&intent.goal));
    is_rollback || !context.ledger.is_committed()
}

/// Whether the replicated state is at this host's generation and its plan is active.
pub(super) fn is_plan_active(context: &StepContext) -> bool {
    context.memory.applied.as_ref().is_some_and(|applied| {
        applied.is_plan_active && applied.generation == context.ledger.newest_generation
    })
}
