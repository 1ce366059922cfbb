//! The cluster summary shown by `status` and the web page: an overall verdict, each node's
//! activity, the current waits, and what a rollback of the newest update would do.
//!
//! A wait is a condition that the cluster is waiting for or reporting. A node receives a permit
//! from the leader just before it is taken out of rotation, so a node that is not `permitted` is
//! unchanged. A soak is the time for which an updated node must stay healthy. Durations within a
//! plan come from `run_ms`, the replicated clock that advances only while the cluster has a quorum.
//!
//! Some wire names differ from these terms: `GoingBack`, `back` and `taken_back_by` refer to a
//! rollback, `beside` lists the other active plans, and `daemon_silent` is an unreachable daemon.

use std::collections::BTreeSet;

use aegis_updates_core::base::duration::format_duration;
use aegis_updates_core::base::failure::Class;
use aegis_updates_core::base::ids::{NodeName, PlanId};
use aegis_updates_core::base::limits::STUCK_AFTER;
use aegis_updates_core::decision::wait_reasons::{Wait, WaitKind};
use aegis_updates_core::decision::{handover, wait_reasons};
use aegis_updates_core::journal::messages::detail_suffix;
use aegis_updates_core::journal::record::actor_name;
use aegis_updates_core::plans::plan::{Plan, Scope, Status};
use aegis_updates_core::plans::progress;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::state_machine::commands::plan::roll_back_plan::{
    newest_update, targets_unchecked, unfinished_targets,
};
use aegis_updates_core::state_machine::restart::version_of;
use aegis_updates_core::state_machine::state::State;
use aegis_updates_core::state_machine::{hold_gates, no_return};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::nodes::{Hosts, Node};
use super::plan::PlanStatus;
use crate::member::StateRead;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Summary {
    pub cluster: String,
    pub verdict: Verdict,
    /// One-line explanation of the verdict.
    pub headline: String,
    /// Progress of the active plan, or of the first one if several are active.
    pub progress: Option<ProgressSummary>,
    /// The other active plans.
    #[serde(default)]
    pub beside: Vec<PlanId>,
    pub nodes: Vec<NodeState>,
    /// Conditions that block a plan or need an operator, most urgent first.
    pub waits: Vec<Wait>,
    pub newest_update: Option<NewestUpdate>,
    /// A later update that failed before it restarted any node.
    pub not_begun: Option<UnstartedUpdate>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Ok,
    Updating,
    Restarting,
    /// A node is drained for host maintenance.
    Maintenance,
    GoingBack,
    /// A condition needs an operator.
    Attention,
    /// A daemon has not reported yet, a node is returning to rotation, or the membership is changing.
    Starting,
    NoQuorum,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProgressSummary {
    pub plan: PlanId,
    pub done: usize,
    pub total: usize,
    /// Estimated time remaining, based on the finished nodes or, at first, on the preview.
    pub left_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeState {
    pub node: NodeName,
    pub version: Option<String>,
    /// The node's current activity, as display text.
    pub doing: String,
    /// Whether the node is in rotation, as last reported. Null if its daemon is unreachable.
    pub in_balancer: Option<bool>,
    /// Whether an operator has marked the node's host down.
    #[serde(default)]
    pub marked_down: bool,
    pub for_ms: Option<u64>,
    /// Time until the activity ends, in milliseconds. Null if it has no fixed duration.
    pub left_ms: Option<u64>,
}

/// The most recent update that took a node out of rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewestUpdate {
    pub plan: PlanId,
    pub status: PlanStatus,
    pub from: String,
    pub to: String,
    pub by: String,
    pub detail: Option<String>,
    /// Milliseconds since the update, or its rollback, ended. Null while it is in progress.
    pub ended_ms_ago: Option<u64>,
    /// The nodes that `rollback` would roll back now.
    pub back: Vec<NodeName>,
    /// Whether the update changed the data irreversibly, so that `rollback` is refused.
    #[serde(default)]
    pub past_no_return: bool,
    /// Estimated duration of a rollback, in milliseconds.
    pub back_takes_ms: u64,
    /// Why the release that a rollback would restore was revoked. Null if it was not.
    #[serde(default)]
    pub back_to_revoked: Option<String>,
    /// The nodes in `back` whose data would be restored too. Newer writes are set aside.
    pub gives_up_writes_on: Vec<NodeName>,
    /// The plan that rolled back the update, or is rolling it back.
    pub taken_back_by: Option<PlanId>,
    /// Whether the release is quarantined. It cannot be rolled until it is unquarantined.
    pub in_quarantine: bool,
    /// Whether the update ended as `RolledBack` at its first node, which may never have restarted.
    #[serde(default)]
    pub stopped_early: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnstartedUpdate {
    pub plan: PlanId,
    pub to: String,
    pub why: String,
    pub ended_ms_ago: u64,
}

/// How long the summary reports an update that failed before it changed any node: one day.
const UNSTARTED_VISIBLE_MS: u64 = 24 * 3_600_000;

/// The inputs to a summary that are not part of the replicated state.
pub struct SummaryInputs {
    pub cluster: String,
    pub hosts: Hosts,
    pub waits: Vec<Wait>,
    pub has_leader: bool,
    /// Why a request to another member failed, if one did.
    pub peer_error: Option<String>,
    pub wall_ms: u64,
}

impl Summary {
    pub fn new(state_read: &StateRead, mut inputs: SummaryInputs) -> Self {
        let state = &*state_read.state;
        if !inputs.has_leader {
            let unreachable = inputs.hosts.iter().filter(|(_, host)| !host.reachable);
            let unreachable: Vec<&str> = unreachable.map(|(name, _)| name.as_str()).collect();
            inputs.waits = vec![wait_reasons::no_quorum(
                &unreachable,
                inputs.peer_error.as_deref(),
            )];
        }
        let nodes: Vec<NodeState> = state
            .nodes
            .values()
            .map(|node| {
                NodeState::from_node(
                    &Node::from_state(node, &inputs.hosts, state),
                    &inputs.hosts,
                    state,
                )
            })
            .collect();
        let verdict = verdict(state, &inputs);
        Self {
            verdict,
            headline: headline(verdict, state, &inputs, &nodes),
            progress: state
                .active_plan()
                .map(|plan| ProgressSummary::from_plan(plan, state)),
            beside: state.active_plan_ids().into_iter().skip(1).collect(),
            nodes,
            newest_update: update_to_report(state)
                .map(|plan| NewestUpdate::from_plan(plan, state, inputs.wall_ms)),
            not_begun: UnstartedUpdate::from_state(state, inputs.wall_ms),
            cluster: inputs.cluster,
            waits: inputs.waits,
            stale_ms: state_read.stale_ms,
        }
    }
}

impl Summary {
    /// Returns the plan that is rolling back the newest update, or has fully rolled it back. If
    /// there is one, no further rollback needs to be requested.
    pub fn rollback_plan(&self) -> Option<PlanId> {
        let update = self.newest_update.as_ref()?;
        let active = self.progress.map(|progress| progress.plan);
        let rollback = update.taken_back_by;
        rollback.filter(|rollback| update.back.is_empty() || active == Some(*rollback))
    }
}

/// Chooses the overall verdict. A lost quorum takes precedence, then a wait that needs an operator,
/// then the active plan.
fn verdict(state: &State, inputs: &SummaryInputs) -> Verdict {
    // For `STUCK_AFTER`, an unreachable host does not need attention while a running plan waits
    // for it, because it may only be restarting. This does not apply to a drain, which waits for no
    // host.
    let waits_for_hosts =
        |plan: &&Plan| plan.status == Status::InProgress && plan.kind != Kind::Drain;
    let running_plan = state.active_plan().filter(waits_for_hosts);
    let is_awaited = |wait: &Wait| {
        let mut hosts = running_plan.iter().flat_map(|plan| plan.nodes.keys());
        wait.code == "daemon_silent"
            && wait.for_ms.is_none_or(|for_ms| for_ms <= STUCK_AFTER.0)
            && hosts.any(|host| wait.subject.as_deref() == Some(host.as_str()))
    };
    let needs_operator = |wait: &Wait| wait.kind == WaitKind::NeedsPerson && !is_awaited(wait);
    let all_reachable = inputs.hosts.values().all(|host| host.reachable);
    // Health samples arrive before the report that commits a node's version, which plans need.
    let all_reported = state.nodes.values().all(|node| {
        let sample = inputs
            .hosts
            .get(&node.name)
            .and_then(|host| host.sample.as_ref());
        node.database.version.is_some() || sample.is_none_or(|sample| sample.version.is_none())
    });
    match state.active_plan() {
        _ if !inputs.has_leader => Verdict::NoQuorum,
        _ if inputs.waits.iter().any(needs_operator) => Verdict::Attention,
        Some(plan) if plan.status == Status::RollingBack => Verdict::GoingBack,
        Some(plan) => match plan.kind {
            Kind::Update => Verdict::Updating,
            Kind::Restart => Verdict::Restarting,
            Kind::Drain => Verdict::Maintenance,
            Kind::Rollback => Verdict::GoingBack,
        },
        None if state.nodes.is_empty() || settling_node(inputs).is_some() => Verdict::Starting,
        None if all_reachable && all_reported && !state.is_membership_settling() => Verdict::Ok,
        None => Verdict::Starting,
    }
}

/// Returns the wait of a healthy node that is not in rotation yet, does not lead again yet, or whose
/// loss is not recorded yet.
fn settling_node(inputs: &SummaryInputs) -> Option<&Wait> {
    inputs.waits.iter().find(|wait| {
        [
            wait_reasons::OUT_OF_ROTATION,
            wait_reasons::DATA_LOSS_PENDING,
            handover::HAND_BACK_CODE,
        ]
        .contains(&wait.code.as_str())
    })
}

/// Builds the one-line explanation of the verdict.
fn headline(
    verdict: Verdict,
    state: &State,
    inputs: &SummaryInputs,
    nodes: &[NodeState],
) -> String {
    let count = nodes.len();
    let reachable = inputs.hosts.values().filter(|host| host.reachable).count();
    match verdict {
        Verdict::NoQuorum => {
            format!("{reachable} of {count} daemons are reachable; the databases are not affected")
        }
        Verdict::Starting if reachable == count => {
            let why = settling_node(inputs)
                .map_or("the cluster's membership is changing", |wait| {
                    wait.detail.as_str()
                });
            format!("{why}; check again in a few seconds")
        }
        Verdict::Starting => {
            format!("{reachable} of {count} daemons have reported; check again in a few seconds")
        }
        Verdict::Attention => inputs
            .waits
            .first()
            .map_or_else(String::new, format_wait_with_age),
        Verdict::Maintenance => {
            let plan = state.active_plan();
            plan.map_or_else(String::new, |plan| {
                let names: Vec<&str> = plan.nodes.keys().map(NodeName::as_str).collect();
                format!("{}{}", names.join(", "), detail_suffix(&plan.detail))
            })
        }
        Verdict::Updating | Verdict::Restarting | Verdict::GoingBack => {
            let describe = |plan: &Plan| {
                if plan.cancelling {
                    format!("{} is being cancelled", describe_direction(plan, nodes))
                } else {
                    describe_direction(plan, nodes)
                }
            };
            let active: Vec<&Plan> = state.active_plans().collect();
            match active[..] {
                [plan] => describe(plan),
                _ => {
                    let descriptions = active.iter().map(|plan| {
                        let ProgressSummary { done, total, .. } =
                            ProgressSummary::from_plan(plan, state);
                        format!("{}: {}, {done} of {total}", plan.id, describe(plan))
                    });
                    descriptions.collect::<Vec<_>>().join("; ")
                }
            }
        }
        Verdict::Ok => {
            let versions: BTreeSet<_> = nodes.iter().filter_map(|n| n.version.as_deref()).collect();
            let versions: Vec<_> = versions.into_iter().collect();
            match count {
                1 => format!("1 node on {}", versions.join(", ")),
                _ => format!("{count} nodes on {}", versions.join(", ")),
            }
        }
    }
}

/// Formats a wait, followed by its duration if that is at least a second.
fn format_wait_with_age(wait: &Wait) -> String {
    let age = wait.for_ms.filter(|for_ms| *for_ms >= 1_000);
    let age = age.map(|for_ms| format!(" (for {})", format_duration(for_ms)));
    format!("{}{}", wait.detail, age.unwrap_or_default())
}

/// Describes the plan's current direction as `from → to`, or lists the nodes of a restart. Until
/// the nodes have recorded rollback targets, `from` is the versions that they run.
fn describe_direction(plan: &Plan, nodes: &[NodeState]) -> String {
    let to = wait_reasons::target_versions(plan);
    if plan.kind == Kind::Restart {
        let names: Vec<&str> = plan.nodes.keys().map(NodeName::as_str).collect();
        return match names.len() {
            ..=5 => format!("{}, on {to}", names.join(", ")),
            count => format!("{count} nodes, on {to}"),
        };
    }
    // The versions that nodes run now, other than the target.
    let running_versions = nodes.iter().filter_map(|node| node.version.as_deref());
    let running_versions: BTreeSet<&str> =
        running_versions.filter(|version| **version != to).collect();
    let mut rollback_targets = plan
        .nodes
        .values()
        .filter_map(|node| node.rollback_target.as_ref());
    let from = match rollback_targets.next() {
        Some(_) => wait_reasons::previous_versions(plan),
        None => running_versions
            .into_iter()
            .collect::<Vec<_>>()
            .join(" and "),
    };
    if plan.status == Status::RollingBack {
        format!("{to} → {from}")
    } else {
        format!("{from} → {to}")
    }
}

impl ProgressSummary {
    fn from_plan(plan: &Plan, state: &State) -> Self {
        let back = plan.status == Status::RollingBack;
        let is_done = |node: &&progress::Progress| {
            if back {
                node.status == progress::Status::RolledBack
            } else {
                node.status == progress::Status::Updated
            }
        };
        // A plan that is rolling back or being cancelled starts no further nodes, so only those
        // that received a permit count.
        let is_ending = back || plan.cancelling;
        let affected = plan
            .nodes
            .values()
            .filter(|node| node.permitted || !is_ending);
        let total = affected.count();
        // A finished node's `since_run_ms` is the time at which it finished.
        let done: Vec<_> = plan.nodes.values().filter(is_done).collect();
        let last_finished_ms = done.iter().map(|node| node.since_run_ms).max();
        let first_drain_ms = plan.cost.first_drain_run_ms;
        // Until a node has finished, estimate the remaining time from the strategy.
        let initial_estimate = || {
            let total_ms = plan
                .strategy
                .estimate_duration(total, &plan.strategy.deadlines)
                .0;
            let elapsed_ms = first_drain_ms.map_or(0, |first_drain_ms| {
                state.run_ms().saturating_sub(first_drain_ms)
            });
            (!is_ending).then(|| total_ms.saturating_sub(elapsed_ms))
        };
        // There is no estimate while a hold or the update window blocks the plan.
        let is_blocked = !back && hold_gates::check_hold_and_window(state, plan).is_err();
        // Otherwise, extrapolate from the average time per finished node.
        let left_ms =
            last_finished_ms
                .zip(first_drain_ms)
                .and_then(|(last_finished_ms, first_drain_ms)| {
                    let per_node_ms =
                        last_finished_ms.checked_sub(first_drain_ms)? / done.len() as u64;
                    let elapsed_ms = state.run_ms().saturating_sub(last_finished_ms);
                    let remaining_ms = per_node_ms * total.saturating_sub(done.len()) as u64;
                    // If the current node is taking longer than the average so far, there is no useful
                    // estimate.
                    (elapsed_ms < per_node_ms).then(|| remaining_ms.saturating_sub(elapsed_ms))
                });
        Self {
            plan: plan.id,
            done: done.len(),
            total,
            left_ms: if done.is_empty() {
                initial_estimate()
            } else {
                left_ms
            }
            .filter(|remaining_ms| *remaining_ms > 0 && !is_blocked),
        }
    }
}

impl NodeState {
    /// Describes what the node is doing: its plan step if it has one, and otherwise its health.
    fn from_node(node: &Node, hosts: &Hosts, state: &State) -> Self {
        let (doing, for_ms) =
            plan_activity(node, state).unwrap_or_else(|| health_activity(node, hosts, state));
        let left_ms = step_remaining_ms(node, state).filter(|_| node.reachable);
        let doing = match failing_soak_check(node, hosts, state) {
            Some(failed_check) => format!("serving, but {failed_check}"),
            None if is_unhealthy_before_drain(node, state) => format!("unhealthy; {doing}"),
            None => doing.to_owned(),
        };
        // An unresponsive database reports no version, so fall back to the version of its binary.
        let installed_version = || version_of(state, node.digest.or(node.installed)?);
        let version = restarted_version(node, state).or_else(|| node.version.clone());
        Self {
            node: node.node.clone(),
            version: version.or_else(installed_version),
            doing,
            in_balancer: node.ready.map(|ready| ready && node.drained != Some(true)),
            marked_down: node.marked_down.is_some(),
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
        progress::Step::Soaking => {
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

/// Returns the check from the host's own configuration that is failing while the node soaks.
fn failing_soak_check<'a>(node: &Node, hosts: &'a Hosts, state: &State) -> Option<&'a str> {
    let progress = state.active_plan_of(&node.node)?.nodes.get(&node.node)?;
    let step = Some(progress::Step::Soaking);
    let is_soaking = matches!(&progress.status, progress::Status::Updating { step: current_step } if *current_step == step);
    let sample = hosts
        .get(&node.node)
        .filter(|_| is_soaking)?
        .sample
        .as_ref()?;
    // Keep only the part before the colon. `explain` shows the details.
    sample.remarks.problem.as_deref()?.split(": ").next()
}

/// Describes a node from its health alone, and returns how long it has been in that state. Used
/// when no plan step applies.
fn health_activity(node: &Node, hosts: &Hosts, state: &State) -> (&'static str, Option<u64>) {
    let host = hosts.get(&node.node);
    let progress = state
        .active_plan_of(&node.node)
        .and_then(|plan| plan.nodes.get(&node.node));
    let was_drained =
        progress.is_some_and(|progress| progress.out_of_rotation_since_run_ms.is_some());
    let unreachable_for = host.and_then(|host| host.silent_for_ms);
    // `healthy` is `None` without a recent report from the daemon. `probed` is then the result of
    // the leader's own probe of the database.
    match node.healthy {
        None if node.marked_down.is_some() => ("marked down", unreachable_for),
        None if host.and_then(|host| host.age_ms).is_none() && unreachable_for.is_some() => {
            ("no report yet", None)
        }
        None => match host.and_then(|host| host.probed) {
            Some(true) if was_drained => ("out of rotation; daemon unreachable", unreachable_for),
            Some(true) => ("serving; daemon unreachable", unreachable_for),
            Some(false) => ("not serving; daemon unreachable", unreachable_for),
            None => ("daemon unreachable", unreachable_for),
        },
        // The leader measures no duration for a probe that gave no verdict.
        Some(false)
            if node.ready == Some(true) && host.is_some_and(|it| it.unhealthy_for_ms.is_none()) =>
        {
            ("in rotation; health unknown", None)
        }
        Some(false) => ("unhealthy", host.and_then(|host| host.unhealthy_for_ms)),
        Some(true) if node.drained == Some(true) || node.ready == Some(false) => {
            ("out of rotation", None)
        }
        Some(true) => ("serving", None),
    }
}

impl UnstartedUpdate {
    /// Returns the newest plan if it is an update that recently failed before it changed any node.
    fn from_state(state: &State, wall_ms: u64) -> Option<Self> {
        let plan = state.plans.values().next_back()?;
        let has_changed_node = plan.nodes.values().any(|node| node.permitted);
        if !plan.is_update() || plan.status != Status::Failed || has_changed_node {
            return None;
        }
        let ended_ms_ago = wall_ms.saturating_sub(plan.ended_wall_ms?);
        (ended_ms_ago < UNSTARTED_VISIBLE_MS).then(|| Self {
            plan: plan.id,
            to: wait_reasons::target_versions(plan),
            why: plan.detail.clone().unwrap_or_default(),
            ended_ms_ago,
        })
    }
}

/// Returns the newest update or, if no node runs that, an earlier one that was rolled back since.
///
/// `rollback` acts on this update by default, so an earlier one must have no node left to roll back.
fn update_to_report(state: &State) -> Option<&Plan> {
    let newest = newest_update(state)?;
    let is_undone = |update: &Plan| unfinished_targets(state, update).is_empty();
    let later_plans = state
        .plans
        .values()
        .rev()
        .take_while(|it| it.id > newest.id);
    let undone = later_plans
        .filter(|plan| plan.status == Status::Completed)
        .find_map(|plan| state.plans.get(&plan.rolls_back?));
    let supersedes = |update: &&Plan| {
        update.is_update() && newest.status.is_final() && is_undone(newest) && is_undone(update)
    };
    Some(undone.filter(supersedes).unwrap_or(newest))
}

impl NewestUpdate {
    fn from_plan(plan: &Plan, state: &State, wall_ms: u64) -> Self {
        // Ignore a rollback that failed before any node received a permit, such as in its
        // rehearsal. It changed nothing.
        let failed_before_start = |other: &Plan| {
            other.status == Status::Failed && other.nodes.values().all(|node| !node.permitted)
        };
        let is_its_rollback =
            |other: &&Plan| other.rolls_back == Some(plan.id) && !failed_before_start(other);
        let taken_back_by = state.plans.values().rev().find(is_its_rollback);
        let is_rolled_back = matches!(plan.status, Status::RollingBack | Status::RolledBack);
        // `unfinished_targets` returns the nodes to roll back, and none past the point of no
        // return. `targets_unchecked` ignores that limit.
        let back: Vec<NodeName> = unfinished_targets(state, plan).into_keys().collect();
        // An irreversible update is no longer reported as such once a rollback has restored all of
        // its nodes.
        let is_restored = taken_back_by.is_some_and(|back| back.status == Status::Completed)
            && targets_unchecked(state, plan).is_empty();
        let past_no_return = no_return::check(state, plan).is_err() && !is_restored;
        let strategy = &plan.strategy;
        let nodes_losing_writes = plan.nodes_losing_writes(&Scope::All).into_iter();
        let nodes_losing_writes = nodes_losing_writes
            .filter(|name| back.contains(name))
            .cloned();
        // Check whether a binary that the rollback would restore has been revoked.
        let mut previous_binaries = unfinished_targets(state, plan).into_values();
        let revoked = previous_binaries.find_map(|binary| {
            let entry = state.quarantine.get(&binary.digest);
            entry.filter(|entry| entry.is_revoked())
        });
        let class = plan.rollback.as_ref().map(|cause| cause.class);
        Self {
            stopped_early: plan.status == Status::RolledBack
                && class.is_some_and(Class::may_precede_restart)
                && plan.nodes.values().filter(|node| node.permitted).count() == 1
                && plan.nodes.values().all(|node| !node.has_served),
            back_to_revoked: revoked.map(ToString::to_string),
            past_no_return,
            gives_up_writes_on: nodes_losing_writes.collect(),
            plan: plan.id,
            status: PlanStatus::from(&plan.status),
            from: wait_reasons::previous_versions(plan),
            to: wait_reasons::target_versions(plan),
            by: actor_name(&plan.creator).to_owned(),
            detail: taken_back_by
                .and_then(wait_reasons::plan_detail)
                .or_else(|| wait_reasons::plan_detail(plan)),
            ended_ms_ago: taken_back_by
                .filter(|_| !past_no_return)
                .unwrap_or(plan)
                .ended_wall_ms
                .map(|ended| wall_ms.saturating_sub(ended)),
            back_takes_ms: strategy
                .estimate_duration(back.len(), &strategy.deadlines.for_rollback())
                .0,
            back,
            // An update that is rolled back while it is active serves as its own rollback plan.
            taken_back_by: taken_back_by
                .map(|plan| plan.id)
                .or(is_rolled_back.then_some(plan.id)),
            in_quarantine: plan
                .release
                .as_ref()
                .and_then(|release| state.quarantine.get(&release.sha256))
                .is_some_and(|entry| !entry.is_revoked()),
        }
    }
}
