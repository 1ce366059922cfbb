//! Describes the wait for a host that is working on its node or is unreachable.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Sample};
use aegis_updates_model::plans::plan::{self, Plan};
use aegis_updates_model::plans::progress::{Progress, Status, Step};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::{OnNodeFailure, OnUnreachable};

use super::paused::can_continue_without;
use super::wait_reasons::{self, Wait};
use crate::decision::housekeeping::step_timeout;
use crate::decision::rollout::is_reachable;
use crate::state_machine::state::State;

/// The shortest extended verify deadline to suggest. It allows for a database that reads all its
/// data at startup.
const EXTENDED_VERIFY_MIN: Millis = Millis::seconds(600);

/// Most databases respond within this time after they start.
const TYPICAL_START: Millis = Millis::seconds(10);

/// Returns why the database is unhealthy, unless that is normal `for_ms` into `step`. Every update
/// stops the database, so only a crash or a slow step deserves a warning.
fn unexpected_health_error(
    sample: &Sample,
    step: Option<Step>,
    for_ms: u64,
    timeout: Option<Millis>,
) -> Option<&str> {
    let error = sample.remarks.unhealthy_reason.as_deref()?;
    // A host reports a new step at once, but its health only every second.
    let is_outdated = sample.step.is_some() && sample.step < step;
    let half_timeout_ms = timeout.map_or(u64::MAX, |timeout| timeout.0 / 2);
    let has_crashed = sample.remarks.has_crashed;
    let is_normal = match step {
        Some(Step::Rejoining | Step::Soaking) => false,
        Some(Step::Verifying) => !has_crashed && for_ms < half_timeout_ms.min(TYPICAL_START.0),
        Some(Step::Restarting) if has_crashed => false,
        _ => for_ms < half_timeout_ms,
    };
    (!sample.healthy && !is_outdated && !is_normal).then_some(error)
}

/// Returns whether the node is due to be rolled back, and its host has reported no step of that yet.
fn awaits_rollback(plan: &Plan, progress: &Progress) -> bool {
    match progress.status {
        Status::RollingBack { step: None } => true,
        Status::Updating { step: None } => plan.is_rollback_plan(),
        Status::Failed { .. } => plan.status == plan::Status::RollingBack,
        _ => false,
    }
}

/// Describes the wait for a host that is working on its node, including what happens if the
/// database stays unhealthy.
pub(crate) fn host_working_wait(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Wait {
    // The node is in an operator's drain: report when that ends.
    if plan.nodes.get(&node.name).is_some_and(Progress::is_drained) {
        let until = plan.drain_expiry.map_or(0, |until| until.run_ms);
        let left_ms = until.saturating_sub(state.run_ms());
        return match (is_reachable(view, &node.name), left_ms) {
            (true, 0) => wait_reasons::drain_ending(&node.name),
            (true, _) => wait_reasons::drained(&node.name, left_ms),
            (false, 0) => unreachable_wait(state, view, plan, &node.name),
            (false, _) => wait_reasons::drained_and_unreachable(&node.name, left_ms),
        };
    }
    let Some(sample) = view.fresh_sample(&node.name) else {
        return unreachable_wait(state, view, plan, &node.name);
    };
    let Some(progress) = plan.nodes.get(&node.name) else {
        return wait_reasons::host_working(&node.name, None, None);
    };
    let for_ms = state.run_ms().saturating_sub(progress.since_run_ms);
    if awaits_rollback(plan, progress) {
        let earlier_step = sample.step.filter(|_| sample.generation < node.generation);
        let error = sample.remarks.unhealthy_reason.as_deref();
        let error = error.filter(|_| !sample.healthy);
        return wait_reasons::awaiting_rollback(&node.name, earlier_step, error).since(for_ms);
    }
    let (Status::Updating { step } | Status::RollingBack { step }) = progress.status else {
        return wait_reasons::host_working(&node.name, None, None);
    };
    // The database is healthy, but one of the host's own checks fails during the soak.
    if let Some(problem) = sample.remarks.problem.as_deref()
        && step == Some(Step::Soaking)
        && sample.healthy
    {
        return wait_reasons::host_check_failing(&node.name, problem);
    }
    // Otherwise report the current step.
    let timeout = step.and_then(|step| step_timeout(plan, node, step));
    let health_error = unexpected_health_error(sample, step, for_ms, timeout);
    let wait = wait_reasons::host_working(&node.name, step, health_error).since(for_ms);
    let Some(timeout) = timeout.filter(|_| health_error.is_some()) else {
        return wait;
    };
    // The database is unhealthy in a step that has a timeout. Add what happens when it expires.
    let rollback_to = progress.rollback_target.as_ref();
    let rollback_to = rollback_to.map(|rollback_to| match plan.kind {
        Kind::Restart => wait_reasons::describe_rollback_target(plan),
        Kind::Update | Kind::Drain | Kind::Rollback => rollback_to.version.clone(),
    });
    // A node that fails during a rollback needs an operator.
    let is_updating =
        matches!(progress.status, Status::Updating { .. }) && !plan.is_rollback_plan();
    let rollback_to = rollback_to.filter(|_| is_updating);
    let left_ms = timeout.0.saturating_sub(for_ms);
    // An irreversible plan can no longer roll back, whatever its strategy says.
    let on_failure = if plan.past_point_of_no_return {
        OnNodeFailure::Pause
    } else {
        plan.strategy.on_node_failure
    };
    let next = match (rollback_to, on_failure) {
        (None, _) => "the node needs an operator, unless it recovers first".to_owned(),
        (Some(_), OnNodeFailure::Pause) => {
            "the plan pauses for an operator, unless the node recovers first".to_owned()
        }
        (Some(version), OnNodeFailure::RollbackNode | OnNodeFailure::RollbackAll) => {
            format!("the node is rolled back to {version}, unless it recovers first")
        }
    };
    let wait = wait.then(next).within(left_ms);
    match step {
        // More time does not help a database that crashes.
        Some(step @ (Step::Verifying | Step::Rejoining)) if !sample.remarks.has_crashed => {
            let flag = if step == Step::Verifying {
                "--verify-deadline"
            } else {
                "--rejoin-deadline"
            };
            let extended = Millis(timeout.0.saturating_mul(2).max(EXTENDED_VERIFY_MIN.0));
            let edit = format!("plan edit {} {flag} {extended}", plan.id);
            wait.help("to extend the deadline", format!("aegis-updates {edit}"))
        }
        _ => wait,
    }
}

/// Describes the wait for an unreachable host: how long it has lasted, and what the plan's strategy
/// does next.
pub(crate) fn unreachable_wait(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    name: &NodeName,
) -> Wait {
    let unreachable_for = view
        .hosts
        .get(name)
        .map_or(0, |host| host.unreachable_for.0);
    let can_be_skipped = can_continue_without(state, view, plan, name);
    if plan.status != plan::Status::InProgress {
        return wait_reasons::host_unreachable(
            name,
            "the plan continues when it is reachable",
            can_be_skipped,
        )
        .since(unreachable_for);
    }
    let next = match plan.strategy.on_unreachable {
        OnUnreachable::Pause => "the plan pauses",
        OnUnreachable::Skip => "the plan skips the node",
    };
    let left_ms = plan
        .strategy
        .unreachable_after
        .0
        .saturating_sub(unreachable_for);
    let wait = wait_reasons::host_unreachable(name, next, can_be_skipped);
    wait.since(unreachable_for).within(left_ms)
}
