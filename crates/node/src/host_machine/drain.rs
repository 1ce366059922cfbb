//! The steps that quiesce the database: `Draining` takes the node out of rotation, and `Flushing` makes the
//! database write its buffers. A database that is down is neither drained nor flushed. An operator's drain
//! swaps no binary, so it goes from `Draining` to `Drained`, and waits there.
//!
//! These steps precede the commit point, so a failure returns the node to rotation unchanged. The two
//! `revert_if_` functions do the same if the database's state no longer allows a stop. Later steps call them
//! too.
//!
//! A failure is a *refusal* if the host found it unsafe to continue: the stop would lose data that the
//! operator has not accepted, or a primary could not hand its role to a replica.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::deadlines::InFlight;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::{Failure, FailureKind, HealthProbe};
use super::ledger::Work;
use super::part::{DrainPart, FlushPart};
use super::work::answer_if_satisfied;
use super::{export, failure, probes, revert, work};

/// Takes the node out of rotation, waits for client connections to close, and makes the export if the work
/// needs one.
pub(super) fn drive_draining(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let deadlines = &work.intent.deadlines;
    let next_step = match work.intent.goal {
        Goal::Drain => Step::Drained,
        _ => Step::Flushing,
    };
    if probe.is_down() {
        // Keep clients away from the next process until it is verified.
        context.set_ready(false);
        return work::enter(context, next_step);
    }
    if let Some(failure) = &work.progress.failure {
        return handle_drain_failure(context, work, failure);
    }
    match DrainPart::from(work.progress.part) {
        DrainPart::Drain => leave_rotation(context, work),
        // The plan aborts the requests in flight, or lets the database hand them to its next process, so
        // there is no need to wait for open connections.
        DrainPart::AwaitClients
            if matches!(deadlines.in_flight, InFlight::Abort | InFlight::Delegate) =>
        {
            context.next_part()
        }
        DrainPart::AwaitClients => context.run_for_work(Effect::WaitDrained {
            only_running: context.skips(work, BalancerWait::Drain),
            timeout: deadlines.drain,
        }),
        // With `for_reboot`, `Effect::Flush` checks what a stop would lose, and makes the export.
        DrainPart::Export if export::is_needed(work) => context.run_for_work(Effect::Flush {
            timeout: deadlines.flush,
            hands_over_work: false,
            for_reboot: true,
        }),
        DrainPart::Export | DrainPart::Done => work::enter(context, next_step),
    }
}

/// Reports the node as not ready, and waits up to `drain_grace` for load balancers to notice. Then runs the
/// database's drain call and the operator's hooks.
fn leave_rotation(context: &mut StepContext, work: &Work) -> Flow {
    if let Some(flow) = revert_if_recovered(context, work) {
        return flow;
    }
    context.set_ready(false);
    if !context.balancers_follow(
        work,
        context.ledger.rotation.unready_since_ms,
        BalancerWait::DrainGrace,
    ) {
        return Flow::Wait;
    }
    context.ledger.rotation.drained = true;
    context.run_for_work(Effect::Drain {
        hooks: work.hooks(),
        timeout: work.intent.deadlines.drain,
    })
}

/// Waits until an operator's drain ends. A reboot or a quorum loss does not end it, because
/// maintenance can cause both and clients must not return in the middle of it.
pub(super) fn drive_drained(context: &mut StepContext) -> Flow {
    let applied = context.memory.applied.as_ref();
    if applied.is_some_and(|applied| applied.drain_over) {
        revert::revert_and_answer(context, IntentResult::Undrained)
    } else {
        Flow::Wait
    }
}

/// Handles a drain failure. A timeout while waiting for connections is ignored, unless the plan
/// requires in-flight requests to finish.
fn handle_drain_failure(context: &mut StepContext, work: &Work, failure: &Failure) -> Flow {
    let part = DrainPart::from(work.progress.part);
    let are_clients_slow = part == DrainPart::AwaitClients && failure.kind == FailureKind::TimedOut;
    if are_clients_slow && work.intent.deadlines.in_flight != InFlight::Finish {
        return context.next_part();
    }
    // The stop would lose data without consent. Fail even if the database is unhealthy, because a hung
    // database still holds that data.
    if failure.is_refusal && part == DrainPart::Export {
        return failure::fail_with_effect_error(
            context,
            Step::Draining,
            Class::DrainFailed,
            failure,
        );
    }
    handle_tolerable_failure(context, work, failure, Step::Draining, Class::DrainFailed)
}

/// Handles a failed drain or flush. The failure is ignored if the database is unhealthy or this is a
/// rollback, because a broken database must not block its own replacement.
///
/// The exception is a refusal, which here means that the database is a primary and could not hand that role
/// over. The work then fails if the database still responds, even in a rollback. A primary that restarts
/// without its newest data would overwrite its replicas.
fn handle_tolerable_failure(
    context: &mut StepContext,
    work: &Work,
    failure: &Failure,
    step: Step,
    class: Class,
) -> Flow {
    let Some(probe) = context.fresh_probe() else {
        return Flow::Wait;
    };
    let may_still_lead = failure.is_refusal && probe.responds();
    if may_still_lead {
        return failure::fail_with_effect_error(context, step, class, failure);
    }
    let is_rollback = matches!(work.intent.goal, Goal::Rollback { .. });
    if is_rollback || !probe.database.healthy {
        return context.next_part();
    }
    failure::fail_with_effect_error(context, step, class, failure)
}

/// Flushes the database, then moves on to `BackingUp`.
pub(super) fn drive_flushing(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    if probe.is_down() {
        return work::enter(context, Step::BackingUp);
    }
    if let Some(failure) = &work.progress.failure {
        return handle_tolerable_failure(
            context,
            work,
            failure,
            Step::Flushing,
            Class::FlushFailed,
        );
    }
    match FlushPart::from(work.progress.part) {
        FlushPart::Flush => context.run_for_work(Effect::Flush {
            timeout: work.intent.deadlines.flush,
            hands_over_work: work.intent.deadlines.in_flight == InFlight::Delegate,
            for_reboot: false,
        }),
        FlushPart::Done => work::enter(context, Step::BackingUp),
    }
}

/// The leader may grant a rollback because the node is unhealthy. For such a rollback, this function checks
/// that the node is still unhealthy. It reverts if the node has recovered, and waits if there is no recent
/// probe. Returns `None` if the work may continue.
///
/// Such a rollback is exempt from the limit on unavailable nodes, so stopping a recovered node could take
/// down too many.
pub(super) fn revert_if_recovered(context: &mut StepContext, work: &Work) -> Option<Flow> {
    if !matches!(
        work.intent.goal,
        Goal::Rollback {
            is_unhealthy: true,
            ..
        }
    ) {
        return None;
    }
    let Some(probe) = probes::recent_probe(context) else {
        return Some(Flow::Wait);
    };
    answer_if_satisfied(context, &work.intent, &probe)
        .map(|answer| revert::revert_and_answer(context, answer))
}

/// Reverts if the database is still the primary of its replication group, and must hand that role over
/// before it stops. The drain normally does the handover, but the database may have been down then, or
/// have been promoted since. After the revert, the Raft leader grants the update again, which repeats the
/// drain. Returns `None` if the swap may proceed.
pub(super) fn revert_if_leading(context: &mut StepContext, work: &Work) -> Option<Flow> {
    let probe = context.memory.probe.as_ref()?;
    let replication = probe.replication.as_ref()?;
    let handover = replication.group.handover.as_ref()?;
    // No handover is possible if the database has no replica, or in a hard fork, which stops every
    // member.
    let has_no_successor = work.intent.hard_fork || handover.is_alone;
    if has_no_successor || !replication.is_leader {
        return None;
    }
    // A probe from before this step may also precede the handover, so wait for a new one.
    if probe.at_ms < work.since_ms {
        context.request_probe();
        return Some(Flow::Wait);
    }
    let reason = "the database became the primary after its drain".to_owned();
    Some(revert::revert_and_answer(
        context,
        IntentResult::GrantReturned { reason },
    ))
}
