//! Decides when a host takes on new work from the leader, and requests permission for disruptive
//! steps.
//!
//! The leader assigns work as an intent, numbered by an increasing generation. The host accepts
//! only a higher generation, and never while an *effect* (an operation on the host) of the previous one is
//! running, so that two generations cannot act at once.
//!
//! A *permit* is the leader's permission for one disruptive step: a drain, a restart or a start. The
//! leader repeats its safety checks before it grants one, so that a host cannot take its node down on an
//! outdated decision. A permit is valid only for a short time, its *lease*.
//!
//! Work passes its *commit point* just before the host swaps the binary or stops the database. Until then
//! the work can be *reverted*: the node simply returns to rotation. `AppliedState` is this node's part of
//! the cluster state, as the local replica has applied it.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{PERMIT_LEASE, PERMIT_WAIT};
use aegis_updates_model::fleet::intent::{Goal, Permit, PermitKind};
use aegis_updates_model::fleet::observation::{Notice, Report};

use super::action::{Action, Effect};
use super::context::StepContext;
use super::data_checks::DataEffect;
use super::input::AppliedState;
use super::ledger::{EffectOwner, IsolatedRecovery, PermitAttempt, Work};
use super::{reports, revert};

/// The delay before a rejected permit is requested again. The safety checks change over about a
/// second, so faster retries would not help.
const PERMIT_RETRY_INTERVAL: Millis = Millis(1_000);

/// The state of a permit request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PermitStatus {
    /// The leader has granted the newest request, and its lease is valid until `not_after_ms`.
    Granted {
        not_after_ms: u64,
    },
    Waiting,
    /// The permit was not granted, or not used, within `PERMIT_WAIT`.
    Expired {
        reason: String,
    },
}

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
    let open = |work: &Work| {
        let mut open = applied.open_permits.iter();
        open.any(|permit| permit.generation == work.intent.generation)
    };
    if context.ledger.in_flight.is_none() {
        context.ledger.work.take_if(|work| !open(work));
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
/// interrupted safely: a download, a wait for clients to drain, a rehearsal or an overdue data check.
///
/// A host that has lost contact with the quorum cannot get a permit for the restart. It therefore also
/// cancels a wait for clients to drain, so that the node can return to rotation.
pub(super) fn cancel_if_superseded(context: &mut StepContext) {
    let Some(in_flight) = &context.ledger.in_flight else {
        return;
    };
    let is_cancellable = match in_flight.effect {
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
    };
    let id = in_flight.id;
    if !is_cancellable
        || in_flight.owner != EffectOwner::Work
        || context.memory.cancelled == Some(id)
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

/// Returns the state of the permit, and requests it if necessary.
///
/// Each request is a numbered *attempt*. Only the newest attempt counts, and its lease runs from the time
/// of the request. A host that was frozen therefore cannot act on a permit whose safety checks are out of
/// date.
pub(super) fn poll_permit(context: &mut StepContext, kind: PermitKind) -> PermitStatus {
    let Some(work) = &context.ledger.work else {
        return PermitStatus::Waiting;
    };
    let Some(request) = work
        .permit_attempt
        .clone()
        .filter(|request| request.kind == kind)
    else {
        return request_permit(context, kind, context.now.ms);
    };
    // The permit is usable if the leader has granted it and its lease has not expired.
    let lease_end = request
        .sent_ms
        .map(|sent| sent.saturating_add(PERMIT_LEASE.0));
    let is_lease_valid = lease_end.is_some_and(|end| context.now.ms <= end);
    if let Some(not_after_ms) =
        lease_end.filter(|_| is_lease_valid && is_granted(context, work, &request))
    {
        return PermitStatus::Granted { not_after_ms };
    }
    // Give up when all attempts together have taken too long.
    if context.elapsed(request.first_sent_ms) >= work.permit_wait_ms(kind) {
        let reason = request
            .rejection
            .or(request.previous_rejection)
            .unwrap_or_else(|| {
                format!(
                    "timed out after {PERMIT_WAIT} waiting for a usable permit; no reason was given"
                )
            });
        return PermitStatus::Expired { reason };
    }
    // Send a new attempt if the lease has expired, or some time after a rejection.
    let retry_due = request
        .sent_ms
        .is_none_or(|sent| context.elapsed(sent) >= PERMIT_RETRY_INTERVAL.0);
    if !is_lease_valid || (request.rejection.is_some() && retry_due) {
        return request_permit(context, kind, request.first_sent_ms);
    }
    PermitStatus::Waiting
}

/// Sends a new attempt. `first_sent_ms` is when the first attempt at this permit was sent.
fn request_permit(context: &mut StepContext, kind: PermitKind, first_sent_ms: u64) -> PermitStatus {
    context.ledger.last_permit_attempt = context.ledger.last_permit_attempt.saturating_add(1);
    let attempt = context.ledger.last_permit_attempt;
    let Some(work) = &mut context.ledger.work else {
        return PermitStatus::Waiting;
    };
    let last_rejection = work
        .permit_attempt
        .take()
        .filter(|request| request.kind == kind)
        .and_then(|request| request.rejection.or(request.previous_rejection));
    work.permit_attempt = Some(PermitAttempt {
        kind,
        attempt,
        sent_ms: Some(context.now.ms),
        first_sent_ms,
        rejection: None,
        previous_rejection: last_rejection,
    });
    let generation = work.intent.generation;
    context.actions.push(Action::RequestPermit(Permit {
        generation,
        kind,
        attempt,
    }));
    PermitStatus::Waiting
}

/// Whether the replicated state shows this very attempt as granted, and has no newer generation.
fn is_granted(context: &StepContext, work: &Work, request: &PermitAttempt) -> bool {
    let permit = Permit {
        generation: work.intent.generation,
        kind: request.kind,
        attempt: request.attempt,
    };
    context.memory.applied.as_ref().is_some_and(|applied| {
        applied.generation == permit.generation && applied.open_permits.contains(&permit)
    })
}

/// Records a rejection if it refers to the newest attempt.
pub(super) fn handle_permit_rejection(context: &mut StepContext, permit: &Permit, reason: String) {
    let Some(work) = &mut context.ledger.work else {
        return;
    };
    let generation = work.intent.generation;
    if let Some(request) = &mut work.permit_attempt
        && generation == permit.generation
        && request.kind == permit.kind
        && request.attempt == permit.attempt
    {
        request.rejection = Some(reason);
    }
}

impl Work {
    /// Returns how long to wait for a permit. In a *hard fork*, old and new binaries must never run
    /// together, so all nodes drain, stop and start in step. The wait then includes the time that the
    /// other nodes may need for the previous step.
    const fn permit_wait_ms(&self, kind: PermitKind) -> u64 {
        let deadlines = &self.intent.deadlines;
        let others_ms = match kind {
            _ if !self.intent.hard_fork => 0,
            // In the rollback of a hard fork, no node serves until the old binaries run again. A longer
            // wait for a slow node would prolong that outage.
            PermitKind::Start if self.is_rollback() => 0,
            PermitKind::Drain => 0,
            PermitKind::Restart => deadlines.drain_grace.0.saturating_add(deadlines.drain.0),
            PermitKind::Start => deadlines.stop.0,
        };
        PERMIT_WAIT.0.saturating_add(others_ms)
    }
}
