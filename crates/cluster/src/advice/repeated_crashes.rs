//! Reports the databases that keep crashing, even while they are healthy between two crashes (R31).
//!
//! This is only advice. It blocks no plan, because a rollback or a fixed release is the remedy.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::text::{format_names, format_times};
use aegis_updates_model::data::COPY_KEPT_MS;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Kind;

use super::remedy::Remedy;
use super::wait_reasons::{Help, NOT_ROLLED_BACK, REPEATED_CRASHES, Wait};
use super::{data_advice, degraded, paused, wait_reasons};
use crate::decision::trouble::CRASHES_MIN;
use crate::state_machine::commands::plan::roll_back_plan::{newest_update_of, targets};
use crate::state_machine::no_return;
use crate::state_machine::plan_start::check_no_conflict;
use crate::state_machine::restart::version_of;
use crate::state_machine::state::State;

/// A release counts as recent for as long as the hosts keep their copies for its rollback.
const RECENT_RELEASE_MS: u64 = COPY_KEPT_MS;

/// Returns one wait for each binary that keeps crashing. It omits a node that one of `failures`
/// describes, and one that a running plan is about to restart.
pub(super) fn waits(state: &State, view: &ClusterView, failures: &[Wait]) -> Vec<Wait> {
    let mut by_binary: BTreeMap<Option<Digest>, Vec<&Node>> = BTreeMap::new();
    for node in state.nodes.values() {
        let name = &node.name;
        let is_described = failures
            .iter()
            .any(|wait| wait.code == NOT_ROLLED_BACK && wait.is_about(name));
        let plan = state.active_plan_of(name);
        let is_handled = plan.is_some_and(|plan| data_advice::will_restart(plan, name));
        if recent_crashes(view, node) >= CRASHES_MIN && !is_described && !is_handled {
            by_binary.entry(binary_of(node)).or_default().push(node);
        }
    }
    let groups = by_binary.values();
    groups
        .filter_map(|nodes| wait(state, view, nodes))
        .collect()
}

fn recent_crashes(view: &ClusterView, node: &Node) -> u32 {
    let sample = view.fresh_sample(&node.name);
    sample.map_or(0, |it| it.remarks.recent_crashes)
}

/// Returns the binary that the node runs or, between a crash and its restart, would start.
fn binary_of(node: &Node) -> Option<Digest> {
    node.database.digest.or(node.database.installed)
}

/// Describes the crashes of nodes that have the same binary. A rollback is the first remedy.
fn wait(state: &State, view: &ClusterView, nodes: &[&Node]) -> Option<Wait> {
    let (first, others) = nodes.split_first()?;
    let mut wait =
        Wait::needs_operator(REPEATED_CRASHES, &first.name, describe(state, view, nodes))
            .then("the count covers the last hour, and is reset when a plan restarts the node");
    wait.other_subjects = others.iter().map(|node| node.name.to_string()).collect();
    for rollback in nodes.iter().filter_map(|it| rollback_help(state, view, it)) {
        if !wait.help.contains(&rollback) {
            wait.help.push(rollback);
        }
    }
    let logs = format!("aegis-updates node logs {}", first.name);
    wait = wait.help("to find the cause", logs);
    if state.active_plan().is_some() || !degraded::can_start_plan(state, view) {
        return Some(wait);
    }
    let is_irreversible = no_return::passed(state).any(|it| binary_of(first) == Some(it.sha256));
    Some(match is_irreversible {
        true => wait.help_roll_forward(),
        false => wait.suggest("if you have a fixed release", Remedy::RollFixed),
    })
}

fn describe(state: &State, view: &ClusterView, nodes: &[&Node]) -> String {
    let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
    let counts = nodes.iter().map(|node| recent_crashes(view, node));
    let times = format_times(counts.fold(0, u32::saturating_add));
    let version = nodes.iter().find_map(|node| {
        let reported = node.database.version.clone();
        reported.or_else(|| version_of(state, binary_of(node)?))
    });
    let release = version.map_or_else(String::new, |version| format!(" on {version}"));
    match names[..] {
        [name] => format!("{name} has crashed {times}{release} in the last hour"),
        _ => format!(
            "{} have crashed a total of {times}{release} in the last hour",
            format_names(&names)
        ),
    }
}

/// Suggests the rollback that takes the node off its binary, if the cluster would accept one.
fn rollback_help(state: &State, view: &ClusterView, node: &Node) -> Option<Help> {
    let name = &node.name;
    let plan = match state.active_plan_of(name) {
        Some(plan) => can_roll_back_active(plan, node).then_some(plan)?,
        None => newest_update_of(state, name)
            .filter(|plan| is_recent(state, view, plan) && can_roll_back_ended(state, plan))?,
    };
    // After a rollback, it is the previous binary that crashes.
    if binary_of(node) != Some(plan.target_of(name)?.digest) {
        return None;
    }
    Some(match plan.status {
        Status::Paused {
            direction: Direction::Back,
            ..
        } => paused::resume(plan).help("to continue the rollback"),
        _ => {
            let target = wait_reasons::describe_rollback_target(plan);
            Remedy::Rollback(Some(plan.id)).help(format!("to roll back to {target}"))
        }
    })
}

fn can_roll_back_active(plan: &Plan, node: &Node) -> bool {
    let progress = plan.nodes.get(&node.name);
    let is_changed =
        progress.is_some_and(|it| it.permitted && it.status != progress::Status::RolledBack);
    is_changed && plan.can_roll_back() && !plan.past_point_of_no_return
}

fn can_roll_back_ended(state: &State, plan: &Plan) -> bool {
    let names = targets(state, plan).into_keys().collect();
    check_no_conflict(state, Kind::Rollback, &plan.strategy, &names).is_ok() && !names.is_empty()
}

fn is_recent(state: &State, view: &ClusterView, plan: &Plan) -> bool {
    // The state's clock advances only with an entry.
    let leader_ms = view.local_member.and_then(|it| view.clocks.get(&it));
    let now_ms = leader_ms.copied().unwrap_or(state.head.clock.wall_ms);
    let age_ms = plan.ended_wall_ms.map(|it| now_ms.saturating_sub(it));
    age_ms.is_some_and(|age_ms| age_ms < RECENT_RELEASE_MS)
}
