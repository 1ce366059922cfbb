//! Describes the newest update, and what its rollback would do.

use aegis_updates_cluster::advice::wait_reasons;
use aegis_updates_cluster::journal::record::actor_name;
use aegis_updates_cluster::state_machine::commands::plan::roll_back_plan::{
    newest_update, targets_unchecked, unfinished_targets,
};
use aegis_updates_cluster::state_machine::no_return;
use aegis_updates_cluster::state_machine::quarantine::distinguishing_digest;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::plan::{Plan, Scope, Status};

use super::plan_progress::estimate_rollback_ms;
use super::{NewestUpdate, UnstartedUpdate};
use crate::nodes::Hosts;
use crate::plan::PlanStatus;

/// How long the summary reports an update that failed before it changed any node: one day.
const UNSTARTED_VISIBLE_MS: u64 = 24 * 3_600_000;

impl UnstartedUpdate {
    /// Returns the newest plan if it is an update that recently failed before it changed any node.
    pub(super) fn from_state(state: &State, wall_ms: u64) -> Option<Self> {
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
pub(super) fn update_to_report(state: &State) -> Option<&Plan> {
    let newest = newest_update(state)?;
    // An irreversible update has no unfinished targets, even while nodes run it.
    let is_undone = |update: &Plan| {
        unfinished_targets(state, update).is_empty() && targets_unchecked(state, update).is_empty()
    };
    let later_plans = state
        .plans_newest_first()
        .take_while(|it| it.id != newest.id);
    let undone = later_plans
        .filter(|plan| plan.status == Status::Completed)
        .find_map(|plan| state.plans.get(&plan.rolls_back?));
    let supersedes = |update: &&Plan| {
        update.is_update() && newest.status.is_final() && is_undone(newest) && is_undone(update)
    };
    Some(undone.filter(supersedes).unwrap_or(newest))
}

impl NewestUpdate {
    pub(super) fn from_plan(plan: &Plan, state: &State, hosts: &Hosts, wall_ms: u64) -> Self {
        // Ignore a rollback that failed before any node received a permit, such as in its
        // rehearsal. It changed nothing.
        let failed_before_start = |other: &Plan| {
            other.status == Status::Failed && other.nodes.values().all(|node| !node.permitted)
        };
        let is_its_rollback =
            |other: &&Plan| other.rolls_back == Some(plan.id) && !failed_before_start(other);
        let taken_back_by = state.plans_newest_first().find(is_its_rollback);
        let is_rolled_back = matches!(plan.status, Status::RollingBack | Status::RolledBack);
        // `unfinished_targets` returns the nodes to roll back, and none past the point of no
        // return. `targets_unchecked` ignores that limit.
        let back: Vec<NodeName> = unfinished_targets(state, plan).into_keys().collect();
        // An irreversible update is no longer reported as such once a rollback has restored all of
        // its nodes.
        let is_restored = taken_back_by.is_some_and(|back| back.status == Status::Completed)
            && targets_unchecked(state, plan).is_empty();
        let past_no_return = no_return::check(state, plan).is_err() && !is_restored;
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
        let is_outside = |name: &&NodeName| {
            taken_back_by.is_some_and(|rollback| !rollback.nodes.contains_key(*name))
        };
        let class = plan.rollback.as_ref().map(|cause| cause.class);
        let detail = wait_reasons::plan_detail(taken_back_by.unwrap_or(plan));
        Self {
            stopped_early: plan.status == Status::RolledBack
                && class.is_some_and(Class::may_precede_restart)
                && plan.nodes.values().filter(|node| node.permitted).count() == 1
                && plan.nodes.values().all(|node| !node.has_served),
            back_to_revoked: revoked.map(ToString::to_string),
            past_no_return,
            outside_rollback: back.iter().filter(is_outside).cloned().collect(),
            gives_up_writes_on: nodes_losing_writes.collect(),
            plan: plan.id,
            status: PlanStatus::from(&plan.status),
            from: wait_reasons::previous_versions(plan),
            to: wait_reasons::target_versions(plan),
            by: actor_name(&plan.creator).to_owned(),
            detail,
            ended_ms_ago: taken_back_by
                .filter(|_| !past_no_return)
                .unwrap_or(plan)
                .ended_wall_ms
                .map(|ended| wall_ms.saturating_sub(ended)),
            back_takes_ms: estimate_rollback_ms(plan, &back, hosts),
            back,
            // An update that is rolled back while it is active serves as its own rollback plan.
            taken_back_by: taken_back_by
                .map(|plan| plan.id)
                .or(is_rolled_back.then_some(plan.id)),
            quarantine_sha256: plan
                .release
                .as_ref()
                .and_then(|release| distinguishing_digest(state, release)),
            in_quarantine: plan
                .release
                .as_ref()
                .and_then(|release| state.quarantine.get(&release.sha256))
                .is_some_and(|entry| !entry.is_revoked()),
        }
    }
}
