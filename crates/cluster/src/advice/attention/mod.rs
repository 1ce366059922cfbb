//! Builds the list of conditions (`Wait`s) that `status` and `explain` show to an operator, and the
//! warnings shown before a plan starts.
//!
//! It combines the reasons that plans are waiting with problems that no plan is handling, such as
//! nodes that are down, unreachable, externally changed or on another version. From any such state,
//! the suggested commands must lead to one version on all nodes. The simulation tests run them to
//! verify that.
//!
//! A wait of kind `Offer` is informational and needs no action.

mod nodes;
mod receivers;
mod releases;
mod versions;

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::problem::ProblemKind;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Kind;

use self::nodes::{
    changed_settings, login_waits, node_wait, observe_only_wait, reload_waits, settings_wait,
};
use self::releases::{disputed_release_waits, new_release_wait, revoked_release_waits};
use self::versions::{failed_rollback_wait, mixed_versions_wait};
use super::daemon_unit::name_shared_instances;
use super::hosts::unreachable_wait;
use super::remedy::Remedy;
use super::wait_reasons::{DATABASE_DOWN, DRIFTED, HOST_TROUBLE, Help, Wait, WaitKind};
use super::{
    data_advice, degraded, delays, down_hosts, failed_nodes, group_problems, outage, paused,
    repeated_crashes, replaced_binaries, unreadable_data, wait_reasons,
};
use crate::decision::ca_rotation::lagging_members;
use crate::decision::decide::decide;
use crate::decision::rollout::is_reachable;
use crate::snapshots;
use crate::state_machine::commands::plan::restore_backups;
use crate::state_machine::commands::plan::restore_backups::failed_restore;
use crate::state_machine::commands::plan::roll_back_plan::newest_update;
use crate::state_machine::plan_start::check_no_conflict;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;
use crate::state_machine::{approvals, hold_gates, preconditions, quarantine, validation};

/// Returns everything that the cluster is waiting for or that needs an operator, most urgent first.
pub fn explain(state: &State, view: &ClusterView) -> Vec<Wait> {
    let waits = delays::waits(state, view, &decide(state, view));
    let mut waits = deduplicate_waits(state, view, waits);
    // Only the leader has the health samples that the rest depends on.
    if !view.is_leader {
        return waits;
    }
    // `decide` returns no delays while it has a command to propose, but the plan stays paused.
    if waits.is_empty() {
        let is_paused = |plan: &&Plan| matches!(plan.status, Status::Paused { .. });
        let plans = state.active_plans().filter(is_paused);
        waits.extend(plans.map(|plan| paused::wait(state, view, plan)));
    }
    let is_pending = |plan: &&Plan| plan.status == Status::Pending;
    let plans = state.plans.open().filter(is_pending);
    waits.extend(plans.map(|plan| pending_plan_wait(state, plan)));
    // Add node problems that no plan's wait already mentions. Use a set, because there may be a
    // thousand nodes.
    let reported: BTreeSet<String> = waits
        .iter()
        .flat_map(mentioned_names)
        .map(str::to_owned)
        .collect();
    waits.extend(state.nodes.values().filter_map(
        |node| match reported.contains(node.name.as_str()) {
            true => lost_key_wait(view, &node.name),
            false => node_wait(state, view, node),
        },
    ));
    waits.extend(login_waits(state, view));
    data_advice::add_waits(state, view, &mut waits);
    unreadable_data::add_waits(state, view, &mut waits);
    // A failure precedes the losses and the pause that it has caused.
    let failures = Vec::from_iter(failed_nodes::waits(state, view));
    let crashes = repeated_crashes::waits(state, view, &failures);
    waits.splice(0..0, failures.into_iter().chain(crashes));
    // A missing primary precedes the replication problems that it causes.
    waits.splice(0..0, super::handover::missing_leader(state, view));
    // A disk fault comes first, because it causes the host's other problems.
    waits.splice(0..0, super::disk_faults::waits(state, view));
    // Add cluster-wide conditions.
    waits.extend(group_problems::waits(state, view));
    waits.extend(ca_rotation_wait(state, view));
    waits.extend(state.snapshots.open().filter_map(backup_wait));
    waits.extend(diverged_state_waits(state));
    waits.extend(revoked_release_waits(state, view));
    waits.extend(disputed_release_waits(state));
    waits.extend(mixed_versions_wait(state, view));
    waits.extend(data_advice::pending_waits(view));
    waits.extend(failed_rollback_wait(state, view));
    waits.extend(failed_nodes::crash_waits(state, &waits));
    waits.extend(super::clock::wait(state, view));
    waits.extend(super::restored_policy::wait(state));
    waits.extend(new_release_wait(state, view));
    waits.extend(settings_wait(state, view));
    waits.extend(reload_waits(state, view));
    waits.extend(super::boot_warnings::waits(state, view));
    waits.extend(receivers::waits(state, view));
    waits.extend(observe_only_wait(state));
    waits.extend(super::scopes::waits(state));
    waits.extend(
        state
            .head
            .replacements
            .iter()
            .map(wait_reasons::admin_replacement),
    );
    // A hold is an operator's block on new updates.
    waits.extend(
        hold_gates::hold(state)
            .err()
            .map(|held| wait_reasons::held(&held.detail)),
    );
    waits.extend(two_node_wait(state));
    // Adjust the suggested commands so that each would be accepted.
    apply_no_return(state, &mut waits);
    suggest_restore(state, &mut waits);
    replaced_binaries::add_advice(state, view, &mut waits);
    data_advice::add_rollback_flags(state, view, &mut waits);
    data_advice::name_rollback_blockers(state, &mut waits);
    degraded::add_flags(state, view, &mut waits);
    outage::escalate_stuck_waits(view, &mut waits);
    waits.splice(0..0, outage::wait(state, view));
    down_hosts::describe_late_samples(view, &mut waits);
    down_hosts::suggest_mark_down(state, view, &mut waits);
    down_hosts::withhold_early_removal(state, view, &mut waits);
    name_shared_instances(state, &mut waits);
    // A rollback is safer than the downgrade that a host advises for its neighbours.
    let mut helps = waits.iter().flat_map(|wait| &wait.help);
    let can_roll_back = helps.any(|help| matches!(help.remedy, Some(Remedy::Rollback(_))));
    let is_deferred = |wait: &Wait| {
        can_roll_back
            && [HOST_TROUBLE, DRIFTED, DATABASE_DOWN].contains(&wait.code.as_str())
            && host_advises_downgrade(view, wait)
    };
    waits.sort_by_key(|wait| (wait.urgency(), is_deferred(wait)));
    waits
}

/// Reports a lost export key, which no plan's wait explains. In a drain, the reboot may be next.
fn lost_key_wait(view: &ClusterView, node: &NodeName) -> Option<Wait> {
    let remarks = &view.fresh_sample(node)?.remarks;
    let problem = remarks.problem.as_ref()?;
    let is_key_lost = remarks.problem_kind == Some(ProblemKind::ExportKeyLost);
    is_key_lost.then(|| wait_reasons::host_trouble(node, problem))
}

/// Returns whether the wait concerns a node whose host advises a downgrade of other nodes.
fn host_advises_downgrade(view: &ClusterView, wait: &Wait) -> bool {
    let node: Option<NodeName> = wait.subject.as_ref().and_then(|name| name.parse().ok());
    let sample = node.and_then(|name| view.fresh_sample(&name));
    sample.is_some_and(|it| it.remarks.problem_kind == Some(ProblemKind::SharedBinaryHeldBack))
}

/// Adds a notice for each active irreversible plan. Past the point of no return, it also removes
/// rollback suggestions, which would be rejected.
fn apply_no_return(state: &State, waits: &mut Vec<Wait>) {
    for plan in state
        .active_plans()
        .filter(|plan| plan.is_irreversible() || plan.past_point_of_no_return)
    {
        if plan.past_point_of_no_return {
            let rollbacks = [None, Some(plan.id)].map(|id| Some(Remedy::Rollback(id)));
            for wait in waits.iter_mut() {
                wait.help.retain(|help| !rollbacks.contains(&help.remedy));
            }
        }
        waits.push(wait_reasons::no_return(plan));
    }
}

/// Suggests restoring the database backups after a point of no return, or retrying a restore that
/// failed.
fn suggest_restore(state: &State, waits: &mut [Wait]) {
    // A failed restore is reported only while no plan is active.
    let idle_nodes = state
        .nodes
        .values()
        .filter(|_| state.active_plan().is_none());
    let restore_failure = idle_nodes
        .filter_map(|node| Some((node, failed_restore(state, node)?)))
        .next();
    let restorable_plan = newest_update(state).filter(|plan| {
        plan.past_point_of_no_return && restore_backups::backups(state, plan).is_ok()
    });
    for wait in waits {
        if let Some((node, (plan, node_status))) = restore_failure {
            // No release can run on a partially restored backup.
            wait.help.retain(|help| !help.is_roll());
            if wait.subject.as_deref() == Some(node.name.as_str()) {
                if let progress::Status::NeedsOperator { detail, .. } = node_status {
                    wait.detail =
                        format!("{} is down because its restore failed: {detail}", node.name);
                }
                wait.help
                    .push(Remedy::Restore(plan).help("to retry the restore"));
            }
        } else if let Some(plan) = restorable_plan
            && wait.help.iter().any(Help::is_roll)
        {
            let when = "to restore the database backups, losing newer writes";
            wait.help.push(Remedy::Restore(plan.id).help(when));
        }
    }
}

/// Returns the names that a wait mentions: its subject and the nodes to retry or remove.
fn mentioned_names(wait: &Wait) -> impl Iterator<Item = &str> {
    let nodes = wait.help.iter().filter_map(|help| match &help.remedy {
        Some(Remedy::RetryNode(node) | Remedy::RemoveNode(node)) => Some(node.as_str()),
        _ => None,
    });
    wait.subject.as_deref().into_iter().chain(nodes)
}

/// Removes redundant waits. While one node is out of service, most checks block the next node for
/// that same reason.
fn deduplicate_waits(state: &State, view: &ClusterView, mut waits: Vec<Wait>) -> Vec<Wait> {
    // If the next node is unreachable, replace its blocked checks with a wait that also says what
    // happens next.
    for plan in state.active_plans() {
        for wait in waits.iter_mut().filter(|wait| wait.is_gate()) {
            let next_node = wait.subject.as_ref().and_then(|name| name.parse().ok());
            let next_node = next_node.filter(|name| plan.nodes.contains_key(name));
            if let Some(name) = next_node.filter(|name| !is_reachable(view, name)) {
                *wait = unreachable_wait(state, view, plan, &name);
            }
        }
    }
    // A `host_…` wait means that the plan already has a node in progress. If the next node only
    // queues for that node's slot, drop all of its `gate_…` waits.
    let slot_code = format!("gate_{}", Gate::Slot);
    let working_plans = waits.iter().filter(|wait| wait.code.starts_with("host_"));
    let working_plans: BTreeSet<Option<PlanId>> = working_plans.map(|wait| wait.plan).collect();
    let waits_for_slot =
        |wait: &&Wait| working_plans.contains(&wait.plan) && wait.code == slot_code;
    let queued: BTreeSet<Option<String>> = waits
        .iter()
        .filter(waits_for_slot)
        .map(|wait| wait.subject.clone())
        .collect();
    waits.retain(|wait| !(wait.is_gate() && queued.contains(&wait.subject)));
    // Likewise, if another plan holds the slot, report only the slot check.
    let blocked_by_slot = waits
        .iter()
        .filter(|wait| wait.code == slot_code && wait.plan.is_some());
    let blocked_by_slot: BTreeSet<Option<String>> =
        blocked_by_slot.map(|wait| wait.subject.clone()).collect();
    waits.retain(|wait| {
        wait.code == slot_code || !wait.is_gate() || !blocked_by_slot.contains(&wait.subject)
    });
    let mut reported = BTreeSet::new();
    // One unreachable host can cause several waits. Keep one per subject.
    waits.retain(|wait| wait.is_gate() || reported.insert(wait.subject.clone()));
    waits
}

/// Returns an error if the cluster has changed so that neither approvals nor waiting would let a
/// pending plan start.
pub fn check_pending_plan(state: &State, plan: &Plan) -> Result<(), Refusal> {
    preconditions::check_identity_epoch(state, plan)?;
    let release = plan.release.as_ref();
    // An active plan is still changing the binaries that the other checks depend on.
    if plan.kind == Kind::Rollback || state.active_plan().is_some() {
        return release.map_or(Ok(()), |release| quarantine::check(state, release));
    }
    validation::check_request(
        state,
        release,
        plan.requested_nodes.as_ref(),
        &plan.strategy,
    )
}

/// Describes what a plan that has not been executed is waiting for.
pub fn pending_plan_wait(state: &State, plan: &Plan) -> Wait {
    if let Err(refusal) = preconditions::check_identity_epoch(state, plan) {
        let cancel = format!("aegis-updates plan cancel {}", plan.id);
        let wait = Wait::offer(refusal.code(), &plan.id, refusal.to_string());
        return wait.help("to cancel it, so that you can create a new plan", cancel);
    }
    if let Err(refusal) = check_pending_plan(state, plan) {
        return wait_reasons::cannot_start(plan.id, &refusal);
    }
    match approvals::check(state, plan) {
        Err(Refusal::NotApproved {
            needed,
            by,
            missing,
            ..
        }) => wait_reasons::not_approved(plan.id, needed, &by, &missing),
        _ => {
            let all_nodes = || state.nodes.keys().cloned().collect();
            let names = plan.requested_nodes.clone().unwrap_or_else(all_nodes);
            match check_no_conflict(state, plan.kind, &plan.strategy, &names) {
                Err(Refusal::PlanLive { plan: active_plan }) => {
                    wait_reasons::queued_behind(plan.id, active_plan)
                }
                _ => wait_reasons::not_executed(plan.id),
            }
        }
    }
}

/// Returns the warnings to show an operator before a plan starts.
pub fn start_warnings(state: &State, view: &ClusterView, allows_downgrade: bool) -> Vec<String> {
    let node_waits = state
        .nodes
        .values()
        .filter_map(|node| node_wait(state, view, node));
    // With `--allow-downgrade`, the operator is following that advice.
    let is_followed = |wait: &Wait| {
        allows_downgrade && wait.code == HOST_TROUBLE && host_advises_downgrade(view, wait)
    };
    let urgent = node_waits.filter(|wait| wait.kind == WaitKind::NeedsPerson && !is_followed(wait));
    let approval_warning = match approvals::required_count(state) {
        0 => None,
        1 => Some("the plan needs one approval from another approver to start".to_owned()),
        count => Some(format!(
            "the plan needs {count} approvals from other approvers to start"
        )),
    };
    let losses = state
        .nodes
        .values()
        .filter_map(|node| data_advice::lost_wait(state, view, node));
    let node_waits = urgent
        .chain(losses)
        .chain(group_problems::waits(state, view))
        .map(|wait| wait.detail);
    let settings = changed_settings(state, view)
        .map(|(name, changes)| format!("{name} will restart with changed settings: {changes}"));
    let warnings = approval_warning.into_iter().chain(node_waits);
    warnings
        .chain(group_problems::two_voter_warning(view))
        .chain(settings)
        .collect()
}

/// Reports a state snapshot that is waiting for database backups, which also delays later
/// snapshots.
fn backup_wait(snapshot: &snapshots::StateSnapshot) -> Option<Wait> {
    let missing: Vec<&str> = snapshot.missing_backups().map(NodeName::as_str).collect();
    let detail = format!(
        "state snapshot {} is waiting for the database backup on {}",
        snapshot.id,
        format_names(&missing)
    );
    let abort = format!("aegis-updates snapshot abort {}", snapshot.id);
    (!missing.is_empty())
        .then(|| Wait::new(WaitKind::Offer, "backing_up", None, detail).help("to abort it", abort))
}

/// Reports members whose state differed from the majority's when they were last compared.
fn diverged_state_waits(state: &State) -> Vec<Wait> {
    let mut all_snapshots = state.snapshots.values().rev();
    let newest = all_snapshots.find(|snapshot| snapshot.agreed_digest().is_some());
    let diverged = newest
        .into_iter()
        .flat_map(|snapshot| snapshot.diverged_members());
    let members = diverged.filter(|name| state.nodes.contains_key(*name));
    members.map(wait_reasons::state_diverged).collect()
}

/// Reports that a two-node cluster has a single voter, whose host must stay up.
fn two_node_wait(state: &State) -> Option<Wait> {
    let mut voters = state.head.membership.voters.iter();
    let voter = state.node_of_member(*voters.next()?)?;
    let is_sole_voter = state.nodes.len() == 2 && voters.next().is_none();
    is_sole_voter.then(|| wait_reasons::two_nodes(voter.name.as_str()))
}

/// Describes a CA rotation in progress, naming the members that it is waiting for.
pub(crate) fn ca_rotation_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let step = state.head.ca_rotation.as_ref()?.step;
    let lagging = lagging_members(state, view, step);
    Some(wait_reasons::ca_rotation(step.phase, &lagging))
}
