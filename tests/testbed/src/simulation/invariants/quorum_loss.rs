//! Checks how the simulated leader handles a database quorum loss, in which too few databases are
//! serving.
//!
//! The leader must report a loss if, and only if, it lasts longer than `quorum_loss_grace`, and
//! must start no node's update during one. A reported loss either pauses the plan or starts the
//! notice period after which the plan rolls back. That period is measured in run time (`run_ms`,
//! the replicated clock for deadlines). The checks use the health reports that the leader really
//! received.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{Command, Purpose};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::plans::plan::Status;

use crate::simulation::oracle::Step;

/// What the leader knows about the health of one database.
#[derive(Debug, Clone, Copy)]
pub struct HealthReport {
    /// The time since the last healthy report, or since this leader started to collect reports.
    pub healthy_ago_ms: u64,
    /// How long all reports have shown the database as not serving. `None` if the newest report is
    /// healthy or too old to count.
    pub lost_for_ms: Option<u64>,
}

/// Checks the leader's decision against the health reports that it had.
pub fn check_decision(
    state: &State,
    reports: &[HealthReport],
    decision: Option<&Command>,
) -> Result<(), String> {
    let plan = match decision {
        Some(Command::Grant(grant)) => state.plans.get(&grant.plan),
        Some(Command::RecordQuorumLoss(lost)) => state.plans.get(&lost.plan),
        _ => state.active_plan(),
    };
    let (Some(plan), Some(cluster)) = (plan, &state.head.cluster) else {
        return Ok(());
    };
    let nodes = state.nodes.len();
    let required_serving = majority(nodes).min(plan.strategy.min_available_of(nodes));
    let grace_ms = cluster.settings.quorum_loss_grace_ms;
    let too_few_serving = |lost: &dyn Fn(&HealthReport) -> bool| {
        nodes - reports.iter().filter(|report| lost(report)).count() < required_serving
    };
    let is_lost_now = too_few_serving(&|report| report.lost_for_ms.is_some());
    // A database stopped serving somewhere between its last healthy report and its first unhealthy
    // one. The leader may report a loss once the grace period has passed since the former, and must
    // once it has passed since the latter.
    let maybe_past_grace =
        too_few_serving(&|report| report.lost_for_ms.is_some() && report.healthy_ago_ms > grace_ms);
    let surely_past_grace =
        too_few_serving(&|report| report.lost_for_ms.is_some_and(|lost_ms| lost_ms > grace_ms));
    // Only plans that a loss would roll back need a report. A rollback is already the response to a
    // loss, and a plan that installs nothing has nothing to undo.
    let must_report = plan.status == Status::InProgress
        && plan.can_roll_back()
        && plan.rollback_notice_until_run_ms.is_none();
    let context = || {
        format!(
            "{required_serving} must serve, the grace period is {grace_ms} ms, reports: {reports:?}"
        )
    };
    match decision {
        Some(Command::RecordQuorumLoss(_)) if !maybe_past_grace => {
            Err(format!("quorum loss reported too early: {}", context()))
        }
        Some(Command::Grant(grant)) if is_lost_now && grant.purpose == Purpose::Update => {
            Err(format!(
                "{} was granted during a quorum loss: {}",
                grant.node,
                context()
            ))
        }
        // Reverting a node that no plan needs any longer takes priority over reporting the loss.
        Some(Command::RecordQuorumLoss(_) | Command::RevertNode(_)) => Ok(()),
        _ if surely_past_grace && must_report => {
            Err(format!("a quorum loss was not reported: {}", context()))
        }
        _ => Ok(()),
    }
}

/// Checks that a reported loss pauses the plan or starts its notice period, and that the plan rolls
/// back when that period ends.
pub fn check(step: &Step<'_>) -> Result<(), String> {
    for record in step.facts {
        let Fact::QuorumLost { plan, .. } = &record.fact else {
            continue;
        };
        let affected_plan = step.after.plans.get(plan);
        let ignored = affected_plan.is_some_and(|plan| match plan.status {
            Status::InProgress => plan.rollback_notice_until_run_ms.is_none(),
            Status::Paused { quorum_lost, .. } => !quorum_lost,
            _ => false,
        });
        // An operator's command in the same entry takes precedence.
        let operator_decided = matches!(
            step.command,
            Command::ResumePlan(_) | Command::CancelPlan(_) | Command::RollBackPlan(_)
        );
        if ignored && !operator_decided {
            return Err(format!("quorum was lost, but {plan} did not react"));
        }
    }
    // A tick after the notice period must start the rollback.
    let run_ms = step.after.head.clock.run_ms;
    let notice_expired = step.after.active_plans().find(|plan| {
        let notice_expired = plan
            .rollback_notice_until_run_ms
            .is_some_and(|until| until <= run_ms);
        notice_expired && plan.status == Status::InProgress
    });
    match (step.command, step.result, notice_expired) {
        (Command::Tick(_), Ok(_), Some(plan)) => Err(format!(
            "the notice period of {} is over, but it is not rolling back",
            plan.id
        )),
        _ => Ok(()),
    }
}
