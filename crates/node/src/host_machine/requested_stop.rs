//! Handles an operator's stop of a database that an active plan has already updated, such as
//! `systemctl stop` during the *soak*, the time for which an updated node must stay healthy.
//!
//! Such a stop is not a failure of the release, so neither the host nor the leader judges the node's
//! health until the database is back. If the outage outlasts `health_grace`, the time for which the plan
//! tolerates an unhealthy node, the host reports an *external change* (one made outside aegis-updates),
//! which pauses the plan. A shorter outage, as in a reboot, only restarts the soak.

use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Report};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::context::StepContext;
use super::input::HealthProbe;
use super::ledger::{Ledger, Phase};
use super::reports;

/// An outage that began with an operator's stop. It ends when the database is healthy, or when it has
/// been starting for longer than the *verify timeout*, the time that the plan allows for a start to
/// become healthy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedStop {
    /// When the database was started again. `None` while it is stopped.
    started_ms: Option<u64>,
    /// The outage has been reported as an external change.
    is_reported: bool,
}

impl Ledger {
    /// Whether an operator has stopped the database during a plan, and it is not back yet.
    pub const fn is_stopped_on_request(&self) -> bool {
        self.requested_stop.is_some()
    }
}

/// Begins, reports or ends the outage according to the latest health probe. If the database is healthy
/// again, this also restarts the timer of the plan's current step.
pub(super) fn track(context: &mut StepContext) {
    // `take` removes the outage from the ledger, and only the last line of this function puts it back.
    // Each early return therefore ends the outage.
    let ongoing = context.ledger.requested_stop.take();
    let (Some(deadlines), Some(probe)) = (plan_deadlines(context), &context.memory.probe) else {
        return;
    };
    let mut stop = match ongoing {
        Some(stop) => stop,
        None if has_operator_stopped(context, probe) => RequestedStop::default(),
        None => return,
    };
    if probe.database.healthy {
        return restart_step_timeout(context);
    }
    if stays_stopped(probe) {
        stop.started_ms = None;
    } else {
        let started_ms = *stop.started_ms.get_or_insert(probe.at_ms);
        // The database was started again, but is still not healthy after the verify timeout. End the
        // outage, so that the usual health checks judge the release.
        if context.elapsed(started_ms) > deadlines.verify.0 {
            return;
        }
    }
    let unhealthy_since_ms = context.memory.health.unhealthy_since_ms();
    let is_lasting =
        unhealthy_since_ms.is_some_and(|since| context.elapsed(since) > deadlines.health_grace.0);
    // `applied` is the host's copy of the cluster state. While the host has none, the plan may already
    // have ended, so the report is postponed.
    let is_plan_known = context.memory.applied.is_some();
    if is_lasting && is_plan_known && !stop.is_reported {
        stop.is_reported = true;
        let detail = format!("the database was stopped through {}", probe.manager.name);
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    context.ledger.requested_stop = Some(stop);
}

/// Whether the process manager shows a stop that was requested, and not by this daemon. The process may
/// still be running, because a database can take minutes to save its data or to finish open requests.
const fn has_operator_stopped(context: &StepContext, probe: &HealthProbe) -> bool {
    // The database may also be down because of this daemon's own stop or a reboot. After either, the
    // ledger expects no process. An action that the daemon has begun but not finished (`in_flight`) may
    // be such a stop too.
    let should_run =
        context.ledger.expected.process.is_some() && context.ledger.in_flight.is_none();
    should_run && !probe.database.healthy && probe.manager.is_stop_requested
}

/// Whether the database has not been started again. If the process manager cannot be queried, a database
/// that is down is assumed to be still stopped.
const fn stays_stopped(probe: &HealthProbe) -> bool {
    let manager = &probe.manager;
    let seems_stopped = manager.stopped_by_operator || manager.query_error.is_some();
    manager.is_stop_requested || (probe.is_down() && seems_stopped)
}

/// Returns the deadlines of the plan that has started its target binary on this node. Returns `None` if the
/// node has not come that far, the plan is rolling it back, or the plan has ended.
fn plan_deadlines<'a>(context: &'a StepContext) -> Option<&'a Deadlines> {
    let work = context.work()?;
    let is_on_target = match &work.phase {
        Phase::At(step) => *step >= Step::Verifying,
        // The host has reported its result for this node, but the plan may still be updating others.
        Phase::Answered { answer, .. } => matches!(
            answer,
            IntentResult::Updated { .. } | IntentResult::AlreadyOnTarget
        ),
        Phase::Accepted | Phase::Reverting(_) => false,
    };
    // `Stage` counts too, because a node that already ran the target binary gets no `Update` goal.
    let is_forward = matches!(work.intent.goal, Goal::Update { .. } | Goal::Stage { .. });
    let applied = context.memory.applied.as_ref();
    let is_active = applied.is_none_or(|it| it.is_plan_active);
    (is_on_target && is_forward && is_active).then_some(&work.intent.deadlines)
}

/// Restarts the timer of the plan's current step and forgets the time of the exit, so that the outage does
/// not make that step fail.
fn restart_step_timeout(context: &mut StepContext) {
    let now_ms = context.now.ms;
    context.memory.exits.first_exit_ms = None;
    context.update_work(|work| work.since_ms = now_ms);
}
