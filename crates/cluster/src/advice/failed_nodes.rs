//! Reports a node that keeps failing on a plan's binary and is not being rolled back, and the crashes
//! from which a node has recovered (R23 and R24).

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_times;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Sample};
use aegis_updates_model::plans::plan::{Direction, Plan, Scope, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use aegis_updates_model::plans::strategy::OnNodeFailure;

use super::remedy::Remedy;
use super::wait::{UNHEALTHY_IN_ROLLBACK, Wait};
use super::wait_reasons::{self, NOT_ROLLED_BACK, REPEATED_CRASHES};
use super::{data_advice, paused};
use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::state::State;

/// Returns a wait for each node that its plan has left failing, or whose failure has caused a loss.
pub(super) fn waits<'a>(state: &'a State, view: &'a ClusterView) -> impl Iterator<Item = Wait> {
    state.nodes.values().filter_map(|node| {
        let sample = view.fresh_sample(&node.name).filter(|it| is_failing(it))?;
        match state.active_plan_of(&node.name) {
            Some(plan) if plan.status == Status::RollingBack => in_rollback(plan, node, sample),
            Some(plan) => in_paused_plan(view, plan, node, sample),
            None => after_plan(state, node, sample),
        }
    })
}

/// A node that lacks data has a wait of its own.
fn is_failing(sample: &Sample) -> bool {
    let is_unhealthy = !sample.healthy && !sample.is_health_unknown;
    let awaits_exit = sample.remarks.rolls_back_at_exit;
    (is_unhealthy || awaits_exit) && sample.remarks.data.missing.is_empty()
}

/// Describes a failing node that has a loss and is being rolled back. `status` would otherwise show
/// only the loss, and offer only to acknowledge it.
fn in_rollback(plan: &Plan, node: &Node, sample: &Sample) -> Option<Wait> {
    let name = &node.name;
    if sample.healthy || node.losses.is_empty() || !data_advice::will_restart(plan, name) {
        return None;
    }
    let target = wait_reasons::describe_rollback_target(plan);
    let why = sample.remarks.unhealthy_reason.as_deref();
    let why = why.unwrap_or("no response");
    let detail = format!("{name} is unhealthy, and is being rolled back to {target}: {why}");
    let watch = format!("aegis-updates watch {}", plan.id);
    Some(Wait::transient(UNHEALTHY_IN_ROLLBACK, name, detail).help("to follow the rollback", watch))
}

fn in_paused_plan(view: &ClusterView, plan: &Plan, node: &Node, sample: &Sample) -> Option<Wait> {
    let Status::Paused {
        direction,
        quorum_lost,
    } = plan.status
    else {
        return None;
    };
    let progress = plan.nodes.get(&node.name).filter(|it| it.permitted)?;
    let unhealthy_for = view.hosts.get(&node.name)?.unhealthy_for;
    let has_failed = match progress.status {
        progress::Status::Failed { .. } => true,
        // The leader fails no node while too few databases serve.
        progress::Status::Updated => {
            quorum_lost && unhealthy_for > Some(plan.strategy.deadlines.health_grace)
        }
        _ => false,
    };
    if !has_failed || !plan.can_roll_back() {
        return None;
    }
    let id = plan.id;
    let only_this_node = Scope::Nodes([node.name.clone()].into());
    let why = if plan.past_point_of_no_return {
        format!("{id} is past its point of no return")
    } else if direction == Direction::Back {
        format!("the rollback of {id} is paused")
    } else if !plan.nodes_losing_writes(&only_this_node).is_empty() {
        "that would discard the writes since its update (--back-up-data)".to_owned()
    } else if plan.strategy.on_node_failure == OnNodeFailure::Pause {
        format!("{id} pauses when a node fails (--on-node-failure, or its scope's policy)")
    } else if quorum_lost {
        format!("{id} is paused, and has lost its quorum")
    } else {
        let detail = wait_reasons::plan_detail(plan).unwrap_or_default();
        format!("{id} is paused: {detail}")
    };
    let wait = describe(plan, node, progress, sample, &why)?;
    Some(match direction {
        Direction::Forward if plan.past_point_of_no_return => wait.help_roll_forward(),
        Direction::Forward => suggest_rollback(wait, plan),
        Direction::Back => wait.suggest("to continue the rollback", paused::resume(plan)),
    })
}

fn after_plan(state: &State, node: &Node, sample: &Sample) -> Option<Wait> {
    let is_started = |plan: &&Plan| plan.nodes.get(&node.name).is_some_and(|it| it.permitted);
    let mut plans = state.plans_newest_first();
    let plan = plans.find(|plan| plan.is_update() && is_started(plan))?;
    let progress = plan.nodes.get(&node.name)?;
    let why = match &progress.status {
        progress::Status::NeedsOperator { detail, .. } => format!("its rollback failed: {detail}"),
        progress::Status::Failed { .. } => format!("{} has ended", plan.id),
        _ => return None,
    };
    let target = targets(state, plan).remove(&node.name)?;
    // A rollback that has installed its target has left the node failing on another binary.
    if node.possibly_running_digest() == Some(target.digest) {
        return None;
    }
    let mut wait = describe(plan, node, progress, sample, &why)?;
    if sample.remarks.rolls_back_at_exit {
        wait = wait.then(
            "its host rolls it back when the process next exits, which loses that data anyway",
        );
    }
    Some(suggest_rollback(wait, plan))
}

fn describe(
    plan: &Plan,
    node: &Node,
    progress: &Progress,
    sample: &Sample,
    why: &str,
) -> Option<Wait> {
    let name = &node.name;
    let version = plan.target_of(name)?.version;
    let failure = match (sample.remarks.crashes, &progress.status) {
        (count @ 1.., _) => format!("has crashed {} on {version}", format_times(count)),
        (_, progress::Status::Failed { detail, .. }) => {
            format!("has failed on {version} ({detail})")
        }
        _ => format!("has failed on {version}"),
    };
    let detail = format!("{name} {failure}, and is not rolled back, because {why}");
    Some(Wait::needs_operator(NOT_ROLLED_BACK, name, detail))
}

fn suggest_rollback(wait: Wait, plan: &Plan) -> Wait {
    let target = wait_reasons::describe_rollback_target(plan);
    let remedy = Remedy::Rollback(Some(plan.id));
    wait.suggest(format!("to roll back to {target}"), remedy)
}

/// Names the crashes during the newest plan, of the nodes for which `waits` does not.
pub(super) fn crash_waits(state: &State, waits: &[Wait]) -> Vec<Wait> {
    let mut plans = state.plans_newest_first();
    let Some(plan) = plans.find(|plan| plan.executed_wall_ms.is_some()) else {
        return Vec::new();
    };
    let is_reported = |name: &NodeName| {
        let mut waits = waits.iter();
        waits.any(|it| {
            [NOT_ROLLED_BACK, REPEATED_CRASHES].contains(&it.code.as_str()) && it.is_about(name)
        })
    };
    let nodes = plan.nodes.iter();
    let crashed = nodes.filter(|(name, progress)| progress.crashes > 0 && !is_reported(name));
    let describe = |(name, progress): (&NodeName, &Progress)| {
        let times = format_times(progress.crashes);
        let detail = format!("{name} crashed {times} during {}", plan.id);
        Wait::offer("crashed", name, detail)
    };
    crashed.map(describe).collect()
}
