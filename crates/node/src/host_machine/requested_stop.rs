//! Handles an operator's stop of a database that an active plan has restarted (R31 in
//! `docs/internals/invariants.md`).
//!
//! Such a stop is no failure of the release, so neither the host nor the leader judges the node's
//! health until the database is back. If the outage outlasts `health_grace`, the host reports it as
//! an external change, which pauses the plan. A shorter one, as in a reboot, only restarts the soak.

use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Notice, Report};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::context::StepContext;
use super::input::HealthProbe;
use super::ledger::{Ledger, Phase};
use super::reports;

/// An outage that began with an operator's stop. It ends when the database is healthy, or has been
/// starting for longer than the verify timeout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedStop {
    /// When the database was started again. `None` while it is stopped.
    started_ms: Option<u64>,
    is_reported: bool,
}

impl Ledger {
    /// Whether an operator has stopped the database during a plan, and it is not back yet.
    pub const fn is_stopped_on_request(&self) -> bool {
        self.requested_stop.is_some()
    }
}

/// Begins, reports or ends the outage according to the stored probe.
pub(super) fn track(context: &mut StepContext) {
    let earlier = context.ledger.requested_stop.take();
    let (Some(deadlines), Some(probe)) = (plan_deadlines(context), &context.memory.probe) else {
        return;
    };
    let is_stopped = probe.is_down() && probe.manager.is_stop_requested;
    // No process is expected after the host's own stop or a reboot.
    let is_expected =
        context.ledger.expected.process.is_some() && context.ledger.in_flight.is_none();
    let Some(mut stop) = earlier.or((is_stopped && is_expected).then(RequestedStop::default))
    else {
        return;
    };
    if probe.database.healthy {
        return restart_step_timeout(context);
    }
    if stays_stopped(probe) {
        stop.started_ms = None;
    } else if context.elapsed(*stop.started_ms.get_or_insert(probe.at_ms)) > deadlines.verify.0 {
        return;
    }
    let unhealthy_since_ms = context.memory.health.unhealthy_since_ms();
    let is_lasting =
        unhealthy_since_ms.is_some_and(|since| context.elapsed(since) > deadlines.health_grace.0);
    if is_lasting && !stop.is_reported && context.memory.applied.is_some() {
        stop.is_reported = true;
        let detail = format!("the database was stopped through {}", probe.manager.name);
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    context.ledger.requested_stop = Some(stop);
}

/// A manager that cannot be queried is no evidence of a start.
const fn stays_stopped(probe: &HealthProbe) -> bool {
    probe.is_down() && (probe.manager.stopped_by_operator || probe.manager.query_error.is_some())
}

/// Returns the deadlines of the plan that has put the node on its target, unless that plan has ended.
fn plan_deadlines<'a>(context: &'a StepContext) -> Option<&'a Deadlines> {
    let work = context.work()?;
    let is_on_target = match &work.phase {
        Phase::At(step) => *step >= Step::Verifying,
        Phase::Answered { answer, .. } => matches!(
            answer,
            IntentResult::Updated { .. } | IntentResult::AlreadyOnTarget
        ),
        Phase::Accepted | Phase::Reverting(_) => false,
    };
    let is_forward = matches!(work.intent.goal, Goal::Update { .. } | Goal::Stage { .. });
    let applied = context.memory.applied.as_ref();
    let is_active = applied.is_none_or(|it| it.is_plan_active);
    (is_on_target && is_forward && is_active).then_some(&work.intent.deadlines)
}

/// Keeps the outage from counting against the current step.
fn restart_step_timeout(context: &mut StepContext) {
    let now_ms = context.now.ms;
    context.memory.exits.first_exit_ms = None;
    context.update_work(|work| work.since_ms = now_ms);
}
