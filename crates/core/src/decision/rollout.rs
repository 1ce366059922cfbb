//! Chooses the next action of a plan that is moving forward, and describes waits for its hosts.
//!
//! Once every node has staged the release, the leader proposes a *grant* for the next node, which
//! allows its host to disrupt it. The grant gives the node a *slot*, a share of the limit on
//! unavailable nodes. If a safety check (gate) blocks the grant, the result explains the wait.
//!
//! The host uses its grant by requesting a *drain permit*, a short lease from the leader. `run_ms`
//! is the replicated clock for deadlines. `rollback` shares several helpers from this file.

use super::wait_reasons;
use super::wait_reasons::Wait;
use crate::base::duration::Millis;
use crate::base::ids::NodeName;
use crate::base::limits::GRANT_AGE_MAX;
use crate::base::text::quotes_log;
use crate::decision::decide::Decision;
use crate::decision::housekeeping::step_timeout;
use crate::decision::paused::can_continue_without;
use crate::decision::{gates, handoff, order};
use crate::fleet::intent::{OthersHealthy, PermitKind};
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Host, Sample};
use crate::plans::gates::BlockedGate;
use crate::plans::plan::{self, Plan};
use crate::plans::progress::{Progress, Status, Step};
use crate::plans::spec::Kind;
use crate::plans::strategy::{OnNodeFailure, OnUnreachable};
use crate::state_machine::commands::{Command, Grant, Purpose, RecordHandoffFailure};
use crate::state_machine::state::State;

/// Returns the plan's next grant or leadership transfer, or the reasons that it is waiting.
pub fn next(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    let mut waits = Vec::new();
    for (name, progress, node) in plan.nodes.join(&state.nodes) {
        match &progress.status {
            Status::Pending | Status::Staging => {
                let for_ms = state.run_ms().saturating_sub(progress.since_run_ms);
                waits.push(match view.hosts.get(name).and_then(Host::fresh_sample) {
                    Some(sample) => {
                        wait_reasons::staging(plan, name, sample.remarks.rehearsing, for_ms)
                    }
                    None => unreachable_wait(state, view, plan, name),
                });
            }
            Status::Updating { .. } => match renew_grant(state, view, plan, node) {
                Some(command) => return Decision::propose(command),
                None => waits.push(host_working_wait(state, view, plan, node)),
            },
            _ => {}
        }
    }
    if !plan.all_staged() {
        return Decision::wait(waits);
    }
    grant_next(state, view, plan, waits)
}

/// Returns a new grant for a node in progress that needs one, if its host is reachable and the
/// checks pass. A node needs one if its grant expired unused, or if an operator released its slot.
/// A node that may already restart (is past its commit point) never does.
fn renew_grant(state: &State, view: &ClusterView, plan: &Plan, node: &Node) -> Option<Command> {
    let slot_released = node.intent.is_none() && node.slot.is_none();
    let needs_new_grant = slot_released || is_grant_stale(state, view, node);
    if !needs_new_grant || node.is_past_commit_point() {
        return None;
    }
    let reachable = is_reachable(view, &node.name);
    let (purpose, blocked) = grant_checks(state, view, plan, node);
    (reachable && blocked.is_empty()).then(|| grant(view, plan, node, purpose))
}

/// Returns the purpose of a grant for `node` and the checks that block it. In a plan of kind
/// `Rollback`, an unhealthy node gets the relaxed rollback checks.
fn grant_checks(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> (Purpose, Vec<BlockedGate>) {
    if plan.is_running_rollback_plan() && order::is_unhealthy(view, node) {
        let purpose = Purpose::Rollback { is_unhealthy: true };
        return (purpose, gates::for_rollback(state, view, plan, node));
    }
    let blocked = gates::for_update(state, view, plan, node);
    (Purpose::Update, blocked)
}

/// Returns whether the node has an unused grant that can no longer get a drain permit, because it
/// is too old or from another term.
pub(crate) fn is_grant_stale(state: &State, view: &ClusterView, node: &Node) -> bool {
    let Some(grant_info) = node
        .intent
        .as_ref()
        .and_then(|intent| intent.grant.as_ref())
    else {
        return false;
    };
    let is_expired = grant_info.term != view.term
        || state.run_ms().saturating_sub(grant_info.run_ms) > GRANT_AGE_MAX.0;
    is_expired && node.result.is_none() && node.open_permit(PermitKind::Drain).is_none()
}

/// Proposes a grant for the next staged node, unless a check blocks it or leadership must move
/// first. `waits` holds the reasons collected so far.
fn grant_next(state: &State, view: &ClusterView, plan: &Plan, mut waits: Vec<Wait>) -> Decision {
    let staged = plan
        .nodes
        .join(&state.nodes)
        .filter_map(|(_, progress, node)| (progress.status == Status::Staged).then_some(node));
    let Some(node) = order::first_to_update(view, plan.strategy.order, staged) else {
        return Decision::wait(waits);
    };
    let (purpose, blocked) = grant_checks(state, view, plan, node);
    if !blocked.is_empty() {
        waits.extend(wait_reasons::gates(plan.id, &node.name, &blocked));
        waits.extend(unreachable_slot_holders(state, view, node));
        return Decision {
            waits,
            ..Decision::default()
        };
    }
    if handoff::is_required(state, view, node) {
        return transfer_leadership(state, view, plan);
    }
    Decision {
        waits,
        ..Decision::propose(grant(view, plan, node, purpose))
    }
}

/// Transfers leadership away from this member. If no voter can take over, it proposes to record the
/// failed transfer.
pub fn transfer_leadership(state: &State, view: &ClusterView, plan: &Plan) -> Decision {
    match handoff::target(state, view, plan) {
        Some(target) => Decision {
            handoff: Some(target),
            ..Decision::default()
        },
        None => Decision::propose(Command::RecordHandoffFailure(RecordHandoffFailure {
            target: None,
            reason: "no other voter is caught up and free".to_owned(),
        })),
    }
}

/// Builds a grant for `node`, including the health samples that justify it.
pub fn grant(view: &ClusterView, plan: &Plan, node: &Node, purpose: Purpose) -> Command {
    let mut evidence = gates::evidence(view);
    Command::Grant(Grant {
        plan: plan.id,
        revision: plan.revision,
        node: node.name.clone(),
        expected_generation: node.generation,
        purpose,
        others: OthersHealthy::summarize(&mut evidence, &node.name, view.hosts.keys()),
        evidence,
    })
}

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
    // A host quotes the log only after a crash.
    let has_crashed = quotes_log(error);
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
        let reachable = view
            .hosts
            .get(&node.name)
            .and_then(Host::fresh_sample)
            .is_some();
        return match left_ms {
            0 if !reachable => unreachable_wait(state, view, plan, &node.name),
            _ => wait_reasons::drained(&node.name, left_ms),
        };
    }
    let Some(sample) = view.hosts.get(&node.name).and_then(Host::fresh_sample) else {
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
    // The database is healthy, but one of the host's own checks fails during the soak (the
    // observation period after the restart).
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
        Some(step @ (Step::Verifying | Step::Rejoining))
            if !health_error.is_some_and(quotes_log) =>
        {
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

pub fn is_reachable(view: &ClusterView, name: &NodeName) -> bool {
    let host = view.hosts.get(name);
    host.is_some_and(|host| host.fresh_sample().is_some())
}

/// Returns a wait for each unreachable node, other than `candidate`, that holds a slot.
pub(crate) fn unreachable_slot_holders(
    state: &State,
    view: &ClusterView,
    candidate: &Node,
) -> Vec<Wait> {
    let holders = state.other_slot_holders(&candidate.name);
    let unreachable_holders = holders.filter(|node| !is_reachable(view, &node.name));
    unreachable_holders
        .map(|node| wait_reasons::slot_holder_unreachable(&node.name))
        .collect()
}
