//! Describes what each node is doing.

use aegis_updates_cluster::advice::wait_reasons;
use aegis_updates_cluster::state_machine::restart::version_of;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::problem::ProblemKind;
use aegis_updates_model::plans::progress;

use super::NodeState;
use crate::member::OtherVersion;
use crate::nodes::{Hosts, Node};

const SERVING: &str = "serving";
const NO_REPORT: &str = "no report yet";
const UNHEALTHY: &str = "unhealthy";
const NOT_SERVING: &str = "not serving";

impl NodeState {
    /// Describes what the node is doing: its plan step if it has one, and otherwise its health.
    pub(super) fn from_node(node: &Node, hosts: &Hosts, state: &State) -> Self {
        let other_version = hosts.get(&node.node).and_then(|host| host.other_version);
        let activity = plan_activity(node, state).map(|(doing, for_ms)| (doing.to_owned(), for_ms));
        let has_plan_step = activity.is_some();
        let (doing, for_ms) = activity.unwrap_or_else(|| health_activity(node, hosts, state));
        let is_unhealthy_in_step =
            is_unhealthy_before_drain(node, state) || is_unhealthy_in_soak(node, hosts, state);
        let is_failing = match has_plan_step {
            true => is_unhealthy_in_step,
            false => doing == UNHEALTHY || doing.starts_with(NOT_SERVING),
        };
        let is_serving = doing == SERVING;
        let awaits_report = doing == NO_REPORT;
        let left_ms = step_remaining_ms(node, state).filter(|_| node.reachable);
        let doing = match soak_problem(node, hosts, state) {
            Some(problem) => format!("serving, but {}", problem.summary()),
            None if is_unhealthy_in_step => format!("unhealthy; {doing}"),
            None => doing,
        };
        // An unresponsive database reports no version, so fall back to the version of its binary.
        let installed_version = || version_of(state, node.digest.or(node.installed)?);
        let version = restarted_version(node, state).or_else(|| node.version.clone());
        Self {
            node: node.node.clone(),
            version: version.or_else(installed_version),
            doing,
            is_serving,
            awaits_report,
            is_failing,
            in_balancer: node.ready.map(|ready| ready && node.drained != Some(true)),
            marked_down: node.marked_down.is_some(),
            other_version,
            for_ms,
            left_ms,
        }
    }
}

/// Returns the remaining time of the node's drain or soak, in milliseconds.
fn step_remaining_ms(node: &Node, state: &State) -> Option<u64> {
    let plan = state.active_plan_of(&node.node)?;
    let progress = plan.nodes.get(&node.node)?;
    let progress::Status::Updating { step: Some(step) } = progress.status else {
        return None;
    };
    match step {
        progress::Step::Drained => plan.drain_expiry?.run_ms.checked_sub(state.run_ms()),
        // The soak starts again after a crash or a failed probe, at a time that only the host knows.
        progress::Step::Soaking if progress.crashes == 0 && node.healthy == Some(true) => {
            let elapsed_ms = state.run_ms().saturating_sub(progress.since_run_ms);
            plan.strategy.deadlines.soak.0.checked_sub(elapsed_ms)
        }
        _ => None,
    }
}

/// Returns the version that the active plan has just restarted the node into, which the host may
/// not have reported yet.
fn restarted_version(node: &Node, state: &State) -> Option<String> {
    let plan = state.active_plan_of(&node.node)?;
    let progress = plan.nodes.get(&node.node)?;
    let (step, binary) = match &progress.status {
        progress::Status::Updating { step } => (step, plan.target_of(&node.node)),
        progress::Status::RollingBack { step } => (step, progress.rollback_target.clone()),
        _ => return None,
    };
    // Steps are ordered, so any later step means that the new process has started.
    let is_started = *step > Some(progress::Step::Restarting);
    binary.filter(|_| is_started).map(|binary| binary.version)
}

/// Returns the step that the active plan is running on the node, and how long it has run. Returns
/// `None` if there is none or the host is unreachable.
fn plan_activity(node: &Node, state: &State) -> Option<(&'static str, Option<u64>)> {
    let plan = state.active_plan_of(&node.node)?;
    let progress = plan.nodes.get(&node.node)?;
    let doing = match &progress.status {
        progress::Status::RollingBack { step: None } => wait_reasons::AWAITING_ROLLBACK,
        progress::Status::Updating { step: None } if plan.is_rollback_plan() => {
            wait_reasons::AWAITING_ROLLBACK
        }
        progress::Status::Updating { step } | progress::Status::RollingBack { step } => {
            wait_reasons::describe_step(*step)
        }
        progress::Status::Staging => wait_reasons::describe_staging(plan, node.remarks.rehearsing),
        // A restart does not report that it is staging.
        progress::Status::Pending if node.remarks.rehearsing => {
            wait_reasons::describe_staging(plan, true)
        }
        _ => return None,
    };
    let for_ms = state.run_ms().saturating_sub(progress.since_run_ms);
    node.reachable.then_some((doing, Some(for_ms)))
}

/// Whether the plan has started on an unhealthy node but not yet disrupted it. From the drain
/// onwards, the step itself explains why the database does not respond.
fn is_unhealthy_before_drain(node: &Node, state: &State) -> bool {
    let plan = state.active_plan_of(&node.node);
    let progress = plan.and_then(|plan| plan.nodes.get(&node.node));
    let is_undisrupted = matches!(
        progress.map(|progress| &progress.status),
        Some(
            progress::Status::Staging
                | progress::Status::Updating {
                    step: None | Some(progress::Step::Staging)
                }
        )
    );
    is_undisrupted && node.reachable && node.healthy == Some(false)
}

/// Whether the database fails its probes in the soak. A probe that gave no verdict does not count.
fn is_unhealthy_in_soak(node: &Node, hosts: &Hosts, state: &State) -> bool {
    let plan = state.active_plan_of(&node.node);
    let status = plan
        .and_then(|plan| plan.nodes.get(&node.node))
        .map(|progress| &progress.status);
    let is_soaking = matches!(
        status,
        Some(progress::Status::Updating {
            step: Some(progress::Step::Soaking)
        })
    );
    let unhealthy_for_ms = hosts.get(&node.node).and_then(|host| host.unhealthy_for_ms);
    is_soaking && node.healthy == Some(false) && unhealthy_for_ms.is_some()
}

/// Returns the problem that the host reports while the node soaks, such as a failing check.
fn soak_problem<'a>(node: &Node, hosts: &'a Hosts, state: &State) -> Option<&'a ProblemKind> {
    let progress = state.active_plan_of(&node.node)?.nodes.get(&node.node)?;
    let step = Some(progress::Step::Soaking);
    let is_soaking = matches!(&progress.status, progress::Status::Updating { step: current_step } if *current_step == step);
    let sample = hosts
        .get(&node.node)
        .filter(|_| is_soaking)?
        .sample
        .as_ref()?;
    // `explain` shows the cause.
    sample.remarks.problem_kind.as_ref()
}

/// Describes a node from its health alone, and returns how long it has been in that state. Used
/// when no plan step applies.
fn health_activity(node: &Node, hosts: &Hosts, state: &State) -> (String, Option<u64>) {
    let host = hosts.get(&node.node);
    let with_probe = |daemon: &str| match probed_activity(node, hosts, state) {
        Some(database) => format!("{database}; {daemon}"),
        None => daemon.to_owned(),
    };
    match host.and_then(|host| host.other_version) {
        Some(OtherVersion::Older) => return (with_probe("daemon is older"), None),
        Some(OtherVersion::Newer) => return (with_probe("daemon is newer"), None),
        None => {}
    }
    let unreachable_for = host.and_then(|host| host.silent_for_ms);
    // A new leader never receives a report from a host that died before the election.
    let has_reported = state
        .nodes
        .get(&node.node)
        .is_some_and(|it| it.sequence > 0);
    let is_report_due = unreachable_for.is_some_and(|ms| !has_reported || ms <= HEALTH_AGE_MAX.0);
    // `healthy` is `None` without a recent report from the daemon.
    let (doing, for_ms) = match node.healthy {
        None if node.marked_down.is_some() => ("marked down", unreachable_for),
        None if host.and_then(|host| host.age_ms).is_none() && is_report_due => (NO_REPORT, None),
        None if host.is_some_and(|host| host.is_connected) => ("no recent report", unreachable_for),
        None => return (with_probe("daemon unreachable"), unreachable_for),
        // The leader measures no duration for a probe that gave no verdict.
        Some(false)
            if node.ready == Some(true) && host.is_some_and(|it| it.unhealthy_for_ms.is_none()) =>
        {
            ("in service; health unknown", None)
        }
        Some(false) => (UNHEALTHY, host.and_then(|host| host.unhealthy_for_ms)),
        Some(true) if node.ready == Some(false) => ("not ready", None),
        Some(true) if node.drained == Some(true) => ("drained", None),
        Some(true) => (SERVING, None),
    };
    (doing.to_owned(), for_ms)
}

/// Describes the database from the leader's own probe, which runs while its daemon sends no reports.
fn probed_activity(node: &Node, hosts: &Hosts, state: &State) -> Option<&'static str> {
    let plan = state.active_plan_of(&node.node);
    let progress = plan.and_then(|plan| plan.nodes.get(&node.node));
    let was_drained = progress.is_some_and(|it| it.out_of_rotation_since_run_ms.is_some());
    Some(match hosts.get(&node.node)?.probed? {
        true if was_drained => "drained",
        true => SERVING,
        false => NOT_SERVING,
    })
}
