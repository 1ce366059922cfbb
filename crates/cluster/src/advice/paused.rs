//! Explains why a plan is paused and suggests what to do.
//!
//! If the plan would pause again immediately, the suggestions address the obstacle instead of
//! offering to resume.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Direction, Plan, Status as PlanStatus};
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::review::Risk;
use aegis_updates_model::plans::strategy::OnNodeFailure;

use super::daemon_unit::UnitAction;
use super::remedy::Remedy;
use super::wait_reasons;
use super::wait_reasons::{PAUSED, Wait, describe_plan, target_versions};
use crate::state_machine::state::State;
use crate::state_machine::statements;

/// Returns the wait for a paused plan, with the commands that would help.
pub(crate) fn wait(state: &State, view: &ClusterView, plan: &Plan) -> Wait {
    let risks = wait_reasons::risks_before_start(plan);
    if !risks.is_empty() && !plan.cancelling {
        return review_wait(plan, &risks);
    }
    let has_spare_node = has_one_to_spare(state, view, plan);
    let as_unreachable = |node: &Node| {
        let status = plan.nodes.get(&node.name).map(|node| &node.status);
        let skipped = matches!(status, Some(Status::Skipped { .. }));
        // A skipped node matters only if the cluster has no other node to spare.
        let is_needed = is_unreachable(view, &node.name) && !(skipped && has_spare_node);
        is_needed.then(|| UnreachableNode {
            node: node.name.clone(),
            can_be_skipped: can_continue_without(state, view, plan, &node.name),
        })
    };
    // A node with no work in progress also counts as failed if it is unhealthy or still holds a
    // slot.
    let has_failed = |node: &&Node| {
        let status = plan.nodes.get(&node.name).map(|node| &node.status);
        let in_progress = matches!(
            status,
            Some(Status::Updating { .. } | Status::RollingBack { .. })
        );
        let fresh_sample = view.fresh_sample(&node.name);
        let is_unhealthy = fresh_sample.is_some_and(|sample| !sample.healthy);
        let holds_slot = fresh_sample.is_some() && node.slot.is_some();
        matches!(status, Some(Status::Failed { .. }))
            || (!in_progress && (is_unhealthy || holds_slot))
    };
    let is_in_other_plan = |node: &&Node| {
        let active_plan = state.active_plan_of(&node.name);
        active_plan.is_some_and(|active_plan| active_plan.id != plan.id)
    };
    let nodes = || state.nodes.values().filter(|node| !is_in_other_plan(node));
    let obstacles = Obstacles {
        unreachable: nodes().filter_map(as_unreachable).collect(),
        failed: nodes()
            .filter(has_failed)
            .map(|node| node.name.clone())
            .collect(),
        is_quarantined: plan
            .release
            .as_ref()
            .is_some_and(|release| state.quarantine.contains_key(&release.sha256)),
    };
    build_wait(plan, &obstacles)
}

/// Returns the wait for a review before the first node, when there is nothing to roll back.
fn review_wait(plan: &Plan, risks: &[Risk]) -> Wait {
    let why = Risk::describe(risks);
    let detail = format!("{} is paused: {why}", describe_plan(plan));
    Wait::needs_operator(PAUSED, &plan.id, detail)
        .help(
            "to see the findings",
            format!("aegis-updates plan show {}", plan.id),
        )
        .suggest("to continue anyway", resume(plan))
        .suggest("to leave every node unchanged", Remedy::Cancel(plan.id))
}

fn is_unreachable(view: &ClusterView, name: &NodeName) -> bool {
    let host = view.hosts.get(name);
    host.is_some_and(|host| host.fresh_sample().is_none() && host.unreachable_for > HEALTH_AGE_MAX)
}

/// Returns whether skipping this unreachable node is enough for the plan to continue or end.
pub(crate) fn can_continue_without(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    name: &NodeName,
) -> bool {
    // `skip` only computes the next status, so the reason is unused.
    let is_skippable = |status: &Status| status.skip(String::new()).is_ok();
    let can_be_skipped = plan
        .nodes
        .get(name)
        .is_some_and(|node| is_skippable(&node.status));
    let holds_slot = state
        .nodes
        .get(name)
        .is_some_and(|node| node.slot.is_some());
    let mut others = plan.nodes.iter().filter(|(other, _)| *other != name);
    let is_last = others.all(|(_, other)| !is_skippable(&other.status));
    // The plan can end if no other node is left. To update another node, it needs the slot to be
    // free and a node to spare.
    let can_continue = is_last || (!holds_slot && has_one_to_spare(state, view, plan));
    can_be_skipped && plan.may_skip_nodes() && can_continue
}

/// Returns whether enough voters and databases would remain if one more node went down.
fn has_one_to_spare(state: &State, view: &ClusterView, plan: &Plan) -> bool {
    let voters = view.voters.values();
    let caught_up_voters = voters.filter(|voter| voter.caught_up).count();
    let hosts = view.hosts.values();
    let healthy = hosts
        .filter(|host| host.fresh_health() == Some(true))
        .count();
    let needed = plan.strategy.min_available_of(state.nodes.len());
    // Clusters with fewer than three voters are exempt from the voter check.
    (caught_up_voters > majority(view.voters.len()) || view.voters.len() < 3) && healthy > needed
}

/// The conditions that keep a paused plan from continuing.
#[derive(Debug, Default)]
struct Obstacles {
    unreachable: Vec<UnreachableNode>,
    /// Nodes that failed, or that are unhealthy or out of service with no work in progress.
    failed: Vec<NodeName>,
    /// Whether the plan's release is quarantined.
    is_quarantined: bool,
}

/// A node whose daemon is unreachable.
#[derive(Debug)]
struct UnreachableNode {
    node: NodeName,
    /// Whether skipping the node would let the plan continue.
    can_be_skipped: bool,
}

/// Builds the wait, choosing the suggestions that `obstacles` leave useful.
fn build_wait(plan: &Plan, obstacles: &Obstacles) -> Wait {
    let id = plan.id;
    let why = wait_reasons::plan_detail(plan);
    let why = why.as_deref().unwrap_or("an operator paused it");
    let mut detail = format!("{} is paused: {why}", describe_plan(plan));
    if let Some((node, judgement)) = statements::unreviewed(plan)
        .next()
        .filter(|_| plan.rollback.is_none())
    {
        detail += &format!("; when resumed, it pauses once more, because {node}'s {judgement}");
    }
    let mut wait = Wait::needs_operator(PAUSED, &id, detail);
    let rolls_back = plan.strategy.on_node_failure != OnNodeFailure::Pause && plan.can_roll_back();
    // A node that is merely unhealthy has not failed yet, so its rollback is the most likely.
    let mut statuses = plan.nodes.values().map(|node| &node.status);
    let has_failed = statuses.any(|status| matches!(status, Status::Failed { .. }));
    if plan.acts_on_failures() && rolls_back && !has_failed {
        wait = wait.then(format!(
            "a node that fails during this pause still starts a rollback; to watch for that, run \
             `aegis-updates journal follow --plan {id}`"
        ));
    }
    // For each unreachable node: skip it, start its daemon or remove it.
    for UnreachableNode {
        node,
        can_be_skipped,
    } in &obstacles.unreachable
    {
        if *can_be_skipped {
            let skip = format!("aegis-updates node skip {node}");
            wait = wait.help(format!("to continue without {node}"), skip);
        }
        wait = wait
            .suggest(
                format!("on {node}, if the host is up (then check the status again)"),
                Remedy::DaemonUnit(UnitAction::Start, Some(node.clone())),
            )
            .help_lost_host(node);
    }
    let direction = match plan.status {
        PlanStatus::Paused { direction, .. } => direction,
        _ => Direction::Forward,
    };
    let can_roll_back = direction == Direction::Forward && plan.can_roll_back();
    // A blocked plan would pause again as soon as it was resumed.
    let is_blocked = obstacles.is_quarantined || !obstacles.failed.is_empty();
    if obstacles.unreachable.is_empty() && !(is_blocked && can_roll_back) {
        let when = if plan.cancelling {
            "to finish cancelling it".to_owned()
        } else if !plan.is_update() && !plan.is_rollback_plan() {
            "to continue it".to_owned()
        } else {
            format!("to continue to {}", describe_destination(plan, direction))
        };
        wait = wait.suggest(when, resume(plan));
    }
    // Suggest a way to abandon the release.
    if plan.past_point_of_no_return {
        wait = wait.help_roll_forward();
    } else if can_roll_back {
        let when = format!(
            "to roll back to {}",
            wait_reasons::describe_rollback_target(plan)
        );
        wait = wait.suggest(when, Remedy::Rollback(Some(id)));
    } else if !plan.is_update() && !plan.is_rollback_plan() && !plan.cancelling {
        // A drain or a restart that cannot proceed blocks the plan that would repair the cluster.
        wait = wait.help("to abandon it", format!("aegis-updates plan cancel {id}"));
    }
    // The strategy requests database backups (`snapshot`), but the plan has none.
    if can_roll_back && plan.strategy.snapshot && plan.snapshot.is_none() {
        wait = suggest_skipping_backups(wait, plan, is_blocked);
    }
    // Suggest retrying the first failed node that allows it.
    let is_retryable = |node: &&NodeName| {
        let progress = plan.nodes.get(*node);
        progress.is_some_and(|progress| progress.status.retry().is_ok())
    };
    match obstacles
        .failed
        .iter()
        .find(is_retryable)
        .filter(|_| can_roll_back)
    {
        Some(node) => wait.suggest(format!("to retry {node}"), Remedy::RetryNode(node.clone())),
        None => wait,
    }
}

/// Suggests how to continue without database backups, which a database that is down cannot take.
/// `is_blocked` means that the caller did not suggest resuming, because of a failed node or a
/// quarantine.
fn suggest_skipping_backups(wait: Wait, plan: &Plan, is_blocked: bool) -> Wait {
    let id = plan.id;
    let override_command = format!("aegis-updates plan override {id} snapshot --reason TEXT");
    match plan.overridden.contains(&Gate::Snapshot) {
        true if is_blocked && plan.cost.first_drain_run_ms.is_none() => {
            wait.suggest("to continue without database backups", resume(plan))
        }
        true => wait,
        false => wait.help(
            "to skip the database backups (then resume the plan)",
            override_command,
        ),
    }
}

/// Returns the command that resumes the plan in its current direction.
pub(super) fn resume(plan: &Plan) -> Remedy {
    // After a loss of quorum, the operator must choose the direction.
    let needs_direction = PlanStatus::Paused {
        direction: Direction::Forward,
        quorum_lost: true,
    };
    Remedy::Resume {
        plan: plan.id,
        is_forward: plan.status == needs_direction && plan.can_roll_back(),
    }
}

fn describe_destination(plan: &Plan, direction: Direction) -> String {
    match direction {
        Direction::Forward => target_versions(plan),
        Direction::Back => "the previous version".to_owned(),
    }
}
