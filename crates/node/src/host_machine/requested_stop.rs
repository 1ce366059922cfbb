//! Handles an operator's stop of a database that an active plan has already updated, such as
//! `systemctl stop` during the soak.
//!
//! Such a stop is no failure of the release, so neither the host nor the leader judges the node's
//! health until the database is back. If the outage outlasts the plan's `health_grace`, the host reports
//! it as an external change, which pauses the plan. A shorter one, as in a reboot, only restarts the soak.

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
    /// The outage has been reported as an external change.
    is_reported: bool,
}

impl Ledger {
    /// Whether an operator has stopped the database during a plan, and it is not back yet.
    pub const fn is_stopped_on_request(&self) -> bool {
        self.requested_stop.is_some()
    }
}

/// Begins, reports or ends the outage according to the latest probe.
pub(super) fn track(context: &mut StepContext) {
    // Each early return below ends the outage.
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
        // A release that does not come back after its start is judged as usual.
        if context.elapsed(started_ms) > deadlines.verify.0 {
            return;
        }
    }
    let unhealthy_since_ms = context.memory.health.unhealthy_since_ms();
    let is_lasting =
        unhealthy_since_ms.is_some_and(|since| context.elapsed(since) > deadlines.health_grace.0);
    // Without the cluster's state, the host does not know whether the plan is still active.
    let is_plan_known = context.memory.applied.is_some();
    if is_lasting && is_plan_known && !stop.is_reported {
        stop.is_reported = true;
        let detail = format!("the database was stopped through {}", probe.manager.name);
        reports::report(context, Report::Noticed(Notice::ExternalChange { detail }));
    }
    context.ledger.requested_stop = Some(stop);
}

/// Whether the process manager shows a requested stop that did not come from this host.
const fn has_operator_stopped(context: &StepContext, probe: &HealthProbe) -> bool {
    // No process is expected after the host's own stop or a reboot.
    let should_run =
        context.ledger.expected.process.is_some() && context.ledger.in_flight.is_none();
    should_run && probe.is_down() && probe.manager.is_stop_requested
}

/// Whether the database has not been started again. A manager that cannot be queried is no evidence
/// of a start.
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
    // A rollback is excluded. `Stage` is the goal of a node that was already on the target.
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
