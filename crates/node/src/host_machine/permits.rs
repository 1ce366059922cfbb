//! Requests the leader's permit for one disruptive step: a drain, a restart or a start.
//!
//! The leader repeats its safety checks before it grants a permit, so that a host cannot take its node down on
//! an outdated decision. A permit is valid only for a short time, its *lease*. A granted permit appears in the
//! replicated state, whereas a rejection arrives as an input.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{PERMIT_LEASE, PERMIT_WAIT};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};

use super::action::Action;
use super::context::StepContext;
use super::ledger::{PermitAttempt, Work};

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
    // `sent_ms` is `None` if the host has rebooted since the request. The lease then counts as expired.
    let lease_end = request
        .sent_ms
        .map(|sent| sent.saturating_add(PERMIT_LEASE.0));
    let is_lease_valid = lease_end.is_some_and(|end| context.now.ms <= end);
    if is_lease_valid
        && is_granted(context, work, &request)
        && let Some(not_after_ms) = lease_end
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
    // Keep the latest reason for a rejection, which `poll_permit` reports if it gives up.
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
        let other_nodes_ms = match kind {
            _ if !self.intent.hard_fork => 0,
            // In the rollback of a hard fork, no node serves until the old binaries run again. A longer
            // wait for a slow node would prolong that outage.
            PermitKind::Start if self.is_rollback() => 0,
            // The drain is the first step, so no node has a previous one to finish.
            PermitKind::Drain => 0,
            PermitKind::Restart => deadlines.drain_grace.0.saturating_add(deadlines.drain.0),
            PermitKind::Start => deadlines.stop.0,
        };
        PERMIT_WAIT.0.saturating_add(other_nodes_ms)
    }
}
