//! Builds the list of conditions (`Wait`s) that `status` and `explain` show to an operator, and the
//! warnings shown before a plan starts.
//!
//! It combines the reasons that plans are waiting with problems that no plan is handling, such as
//! nodes that are down, unreachable, externally changed or on another version. From any such state,
//! the suggested commands must lead to one version on all nodes. The simulation tests run them to
//! verify that.
//!
//! A *gate* is a safety check, and a *slot* is a share of the limit on unavailable nodes. An
//! irreversible plan passes its *point of no return* when its first node may restart. A wait of
//! kind `Offer` is informational and needs no action.

use std::collections::{BTreeMap, BTreeSet};

use super::decide::decide;
use super::rollout::{is_reachable, unreachable_wait};
use super::wait_reasons::{Help, Wait, WaitKind};
use super::{
    automatic, ca_rotation, data_advice, degraded, down_hosts, group_problems, group_quorum,
    mixed_versions, outage, paused, replaced_binaries, wait_reasons,
};
use crate::base::digest::Digest;
use crate::base::ids::{NodeName, PlanId};
use crate::base::limits::{HEALTH_AGE_MAX, STUCK_AFTER};
use crate::base::text::format_names;
use crate::data::status::DataStatus;
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Host, Liveness, Sample};
use crate::plans::gates::Gate;
use crate::plans::plan::{Plan, Status};
use crate::plans::spec::{Kind, Release};
use crate::plans::{progress, version};
use crate::releases::quarantine::Quarantine;
use crate::snapshots;
use crate::state_machine::commands::plan::restore_backups;
use crate::state_machine::commands::plan::restore_backups::failed_restore;
use crate::state_machine::commands::plan::roll_back_plan::{newest_update, targets};
use crate::state_machine::commands::release::{roll_back_revoked, roll_newest};
use crate::state_machine::plan_start::check_no_conflict;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;
use crate::state_machine::{
    approvals, hold_gates, no_return, preconditions, quarantine, restart, validation,
};

/// Returns everything that the cluster is waiting for or that needs an operator, most urgent first.
pub fn explain(state: &State, view: &ClusterView) -> Vec<Wait> {
    let mut waits = deduplicate_waits(state, view, decide(state, view).waits);
    // Only the leader has the health samples that the rest depends on.
    if !view.is_leader {
        return waits;
    }
    // `decide` returns no waits while it has a command to propose, but the plan stays paused.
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
    let nodes = state.nodes.values();
    let nodes = nodes.filter(|node| !reported.contains(node.name.as_str()));
    waits.extend(nodes.filter_map(|node| node_wait(state, view, node)));
    data_advice::add_waits(state, view, &mut waits);
    // A missing primary precedes the replication problems that it causes.
    waits.splice(0..0, super::handover::missing_leader(state, view));
    // A disk fault comes first, because it causes the host's other problems.
    waits.splice(0..0, super::disk_faults::waits(state, view));
    // Add cluster-wide conditions.
    waits.extend(group_problems::waits(state, view));
    waits.extend(ca_rotation::wait(state, view));
    waits.extend(state.snapshots.open().filter_map(backup_wait));
    waits.extend(diverged_state_waits(state));
    waits.extend(revoked_release_waits(state, view));
    waits.extend(disputed_release_waits(state));
    waits.extend(mixed_versions_wait(state, view));
    waits.extend(data_advice::pending_waits(view));
    waits.extend(failed_rollback_wait(state, view));
    waits.extend(new_release_wait(state, view));
    waits.extend(settings_wait(state, view));
    waits.extend(observe_only_wait(state));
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
    data_advice::add_rollback_flags(view, &mut waits);
    degraded::add_flags(state, view, &mut waits);
    outage::escalate_stuck_waits(view, &mut waits);
    waits.splice(0..0, outage::wait(state, view));
    down_hosts::suggest_mark_down(state, view, &mut waits);
    name_unit_instances(state, &mut waits);
    waits.sort_by_key(|wait| wait.kind);
    waits
}

/// Names the instance in each suggestion to start a daemon that shares its host with others.
/// `adopt` runs those from a template unit.
fn name_unit_instances(state: &State, waits: &mut [Wait]) {
    fn host_of(node: &Node) -> Option<&str> {
        node.peer.rsplit_once(':').map(|(host, _)| host)
    }
    let helps = waits.iter_mut().flat_map(|wait| &mut wait.help);
    for help in helps.filter(|help| help.command == "systemctl start aegis-updates") {
        // The condition starts with `on NODE,`.
        let name = help.when.split([' ', ',']).nth(1);
        let Some(node) = name.and_then(|name| state.nodes.get(&name.parse().ok()?)) else {
            continue;
        };
        let mut others = state.nodes.values().filter(|it| it.name != node.name);
        if others.any(|other| host_of(other) == host_of(node)) {
            help.command += &format!("@{}", node.name);
        }
    }
}

/// Adds a notice for each active irreversible plan. Past the point of no return, it also removes
/// rollback suggestions, which would be rejected.
fn apply_no_return(state: &State, waits: &mut Vec<Wait>) {
    for plan in state
        .active_plans()
        .filter(|plan| plan.is_irreversible() || plan.past_point_of_no_return)
    {
        if plan.past_point_of_no_return {
            let rollback_commands = [
                "aegis-updates rollback".to_owned(),
                format!("aegis-updates rollback {}", plan.id),
            ];
            for wait in waits.iter_mut() {
                wait.help
                    .retain(|help| !rollback_commands.contains(&help.command));
            }
        }
        waits.push(wait_reasons::no_return(plan));
    }
}

/// Suggests restoring the database backups after a point of no return, or retrying a restore that
/// failed.
fn suggest_restore(state: &State, waits: &mut [Wait]) {
    let restore_help = |when: &str, plan| Help {
        when: when.to_owned(),
        command: format!("aegis-updates rollback {plan} --restore"),
    };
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
        let suggests_roll =
            |restore_help: &Help| restore_help.command.starts_with("aegis-updates roll ");
        if let Some((node, (plan, node_status))) = restore_failure {
            // No release can run on a partially restored backup.
            wait.help
                .retain(|restore_help| !suggests_roll(restore_help));
            if wait.subject.as_deref() == Some(node.name.as_str()) {
                if let progress::Status::NeedsOperator { detail, .. } = node_status {
                    wait.detail =
                        format!("{} is down because its restore failed: {detail}", node.name);
                }
                wait.help.push(restore_help("to retry the restore", plan));
            }
        } else if let Some(plan) = restorable_plan
            && wait.help.iter().any(suggests_roll)
        {
            wait.help.push(restore_help(
                "to restore the database backups, losing newer writes",
                plan.id,
            ));
        }
    }
}

/// Returns the names that a wait mentions: its subject and the last argument of each suggested
/// command.
fn mentioned_names(wait: &Wait) -> impl Iterator<Item = &str> {
    let arguments = wait.help.iter();
    let arguments = arguments.filter_map(|help| help.command.split(' ').next_back());
    wait.subject.as_deref().into_iter().chain(arguments)
}

/// Removes redundant waits. While one node is out of service, most checks block the next node for
/// that same reason.
fn deduplicate_waits(state: &State, view: &ClusterView, mut waits: Vec<Wait>) -> Vec<Wait> {
    // If the next node is unreachable, replace its blocked checks with a wait that also says what
    // happens next.
    for plan in state.active_plans() {
        for wait in waits
            .iter_mut()
            .filter(|wait| wait.code.starts_with("gate_"))
        {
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
    waits.retain(|wait| !(wait.code.starts_with("gate_") && queued.contains(&wait.subject)));
    // Likewise, if another plan holds the slot, report only the slot check.
    let blocked_by_slot = waits
        .iter()
        .filter(|wait| wait.code == slot_code && wait.plan.is_some());
    let blocked_by_slot: BTreeSet<Option<String>> =
        blocked_by_slot.map(|wait| wait.subject.clone()).collect();
    waits.retain(|wait| {
        wait.code == slot_code
            || !wait.code.starts_with("gate_")
            || !blocked_by_slot.contains(&wait.subject)
    });
    let mut reported = BTreeSet::new();
    // One unreachable host can cause several waits. Keep one per subject.
    waits.retain(|wait| wait.code.starts_with("gate_") || reported.insert(wait.subject.clone()));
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
        let wait = Wait::new(
            WaitKind::Offer,
            refusal.code(),
            Some(plan.id.to_string()),
            refusal.to_string(),
        );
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

/// Returns the node's most serious problem, if it has one.
fn node_wait(state: &State, view: &ClusterView, node: &Node) -> Option<Wait> {
    let name = &node.name;
    let host = view.hosts.get(name)?;
    let Some(sample) = host.fresh_sample() else {
        // A host joins before its daemon is started.
        if node.sequence == 0 && node.marked_down.is_none() && host.liveness == Liveness::Unknown {
            let wait = || wait_reasons::never_reported(name).since(host.unreachable_for.0);
            return (host.unreachable_for > STUCK_AFTER).then(wait);
        }
        // A newly elected leader has no samples yet, so allow time for them to arrive.
        let is_unreachable = host.unreachable_for > HEALTH_AGE_MAX;
        return is_unreachable.then(|| match &node.marked_down {
            Some(mark) => down_hosts::absent_wait(name, mark),
            None => wait_reasons::daemon_unreachable(name, host.probe_result)
                .since(host.unreachable_for.0),
        });
    };
    if !sample.healthy {
        return Some(database_down_wait(state, view, node, host, sample));
    }
    if let Some(detail) = &node.drift {
        return Some(wait_reasons::drifted(name, detail));
    }
    if let Some(detail) = &sample.remarks.problem {
        return Some(wait_reasons::host_trouble(name, detail));
    }
    if node.marked_down.is_some() {
        let remedies = mixed_versions::suggest(state, &running_digests(state, view), Some(name));
        return Some(down_hosts::returned_wait(state, node, sample, remedies));
    }
    let is_out_of_rotation = sample.drained || !sample.ready;
    is_out_of_rotation.then(|| wait_reasons::out_of_rotation(name))
}

const ROLL_COMMAND: &str = "aegis-updates roll VERSION";

/// Describes an unhealthy database, and suggests the rollback or release that could repair it.
fn database_down_wait(
    state: &State,
    view: &ClusterView,
    node: &Node,
    host: &Host,
    sample: &Sample,
) -> Wait {
    let why = sample
        .remarks
        .unhealthy_reason
        .as_deref()
        .unwrap_or("no response");
    let mut wait = wait_reasons::database_down(&node.name, why);
    // No plan can repair the daemon's own settings.
    if sample.is_health_unknown && sample.ready {
        wait.detail = format!(
            "the health of the database on {} is unknown, and the node stays in rotation: {why}",
            node.name
        );
        return wait;
    }
    wait.for_ms = host.unhealthy_for.map(|unhealthy_for| unhealthy_for.0);
    let is_installed = |release: &Release| node.database.installed == Some(release.sha256);
    if no_return::passed(state).any(is_installed) && state.active_plan().is_none() {
        wait = wait.help_roll_forward();
    }
    let remedies = match state.active_plan() {
        Some(plan) if plan.cancelling => vec![Help {
            when: "to roll it back now".to_owned(),
            command: format!("aegis-updates rollback {}", plan.id),
        }],
        Some(_) => Vec::new(),
        // A rollback cannot repair a problem of the host, but it can repair one of the data.
        None if sample.remarks.problem.is_some()
            && sample.remarks.data == DataStatus::default()
            && node.slot.is_none() =>
        {
            Vec::new()
        }
        None => mixed_versions::suggest(state, &running_digests(state, view), Some(&node.name)),
    };
    let can_roll = state.active_plan().is_none() && degraded::can_start_plan(state, view);
    let rollback_loses_data = !sample.remarks.data.rollback_loses.is_empty();
    if can_roll && rollback_loses_data {
        wait = wait.help(
            "if you have a fixed release, to keep all data",
            ROLL_COMMAND,
        );
    }
    // The release is not necessarily the cause of the failure.
    for help in remedies {
        wait = wait.help(
            format!("if the release is the cause, {}", help.when),
            help.command,
        );
    }
    // A plan left the node down, and the binary that a rollback returns to may fail as well.
    let suggests_release = wait
        .help
        .iter()
        .any(|it| it.command.starts_with(ROLL_COMMAND));
    if can_roll && node.slot.is_some() && !suggests_release {
        wait = wait.help("if you have a fixed release", ROLL_COMMAND);
    }
    // A later plan has freed its slot without starting it, so no rollback includes it any more.
    if can_roll && sample.drained && wait.help.len() == 1 {
        let restart = format!("aegis-updates restart --nodes {}", node.name);
        wait = wait.help("to start it", restart);
    }
    wait
}

/// Returns the warnings to show an operator before a plan starts.
pub fn start_warnings(state: &State, view: &ClusterView) -> Vec<String> {
    let node_waits = state
        .nodes
        .values()
        .filter_map(|node| node_wait(state, view, node));
    let urgent = node_waits.filter(|wait| wait.kind == WaitKind::NeedsPerson);
    let approval_warning = match approvals::required_count(state) {
        0 => None,
        1 => Some("the plan needs one approval from another approver to start".to_owned()),
        count => Some(format!(
            "the plan needs {count} approvals from other approvers to start"
        )),
    };
    let losses = state.nodes.values().filter_map(data_advice::lost_wait);
    let node_waits = urgent
        .chain(losses)
        .chain(group_problems::waits(state, view))
        .map(|wait| wait.detail);
    let settings = changed_settings(state, view)
        .map(|(name, changes)| format!("{name} will restart with changed settings: {changes}"));
    let warnings = approval_warning.into_iter().chain(node_waits);
    warnings
        .chain(group_quorum::two_voter_warning(view))
        .chain(settings)
        .collect()
}

/// Reports databases whose configured settings have changed since they were started.
fn settings_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let changed = changed_settings(state, view).map(|(name, _)| name.as_str());
    let changed: Vec<&str> = changed.collect();
    let should_report = !changed.is_empty() && state.active_plan().is_none();
    should_report.then(|| wait_reasons::new_settings(&changed))
}

fn changed_settings<'a>(
    state: &'a State,
    view: &'a ClusterView,
) -> impl Iterator<Item = (&'a NodeName, &'a str)> {
    state.nodes.keys().filter_map(|name| {
        let sample = view.hosts.get(name).and_then(Host::fresh_sample)?;
        Some((name, sample.remarks.pending_changes.as_deref()?))
    })
}

/// Reports nodes that run different binaries, unless an active plan is changing them.
fn mixed_versions_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let mut running_digests = running_digests(state, view);
    // A node that is marked down serves no clients, and has a wait of its own.
    running_digests.retain(|name, _| state.node(name).is_ok_and(|it| it.marked_down.is_none()));
    let mut versions: BTreeMap<Digest, Vec<&str>> = BTreeMap::new();
    for (name, digest) in &running_digests {
        versions.entry(*digest).or_default().push(name.as_str());
    }
    if versions.len() < 2 || state.active_plans().any(|plan| plan.kind != Kind::Drain) {
        return None;
    }
    let summary = versions.iter().map(|(digest, nodes)| {
        let version = version_of(state, view, *digest);
        format!("{version} on {}", format_names(nodes))
    });
    let summary = summary.collect::<Vec<_>>().join("; ");
    let mut wait = wait_reasons::mixed_versions(&summary, is_by_scope(state, &running_digests));
    // Suggest nothing during a drain, or for versions that differ by scope on purpose.
    if state.active_plan().is_some() {
        wait = wait.then("no roll or rollback can start until the drain ends");
    } else if wait.kind != WaitKind::Offer {
        wait.help = mixed_versions::suggest(state, &running_digests, None);
        if wait.help.is_empty() && no_return::passed(state).next().is_some() {
            wait = wait.help_roll_forward();
        }
        let is_roll = |command: &str| command.starts_with("aegis-updates roll ");
        if wait.help.iter().any(|help| is_roll(&help.command)) {
            wait.next = omitted_nodes_note(state, &running_digests);
        }
    }
    Some(wait)
}

/// Warns that a roll to all nodes includes those that the newest update left out. The operator may
/// have done so because a restart loses their data, which only their hosts can determine.
fn omitted_nodes_note(
    state: &State,
    running_digests: &BTreeMap<&NodeName, Digest>,
) -> Option<String> {
    let plan = newest_update(state).filter(|plan| plan.status == Status::Completed)?;
    let target = plan.release.as_ref()?.sha256;
    let omitted: Vec<&str> = running_digests
        .iter()
        .filter(|&(&name, &digest)| digest != target && !plan.nodes.contains_key(name))
        .map(|(name, _)| name.as_str())
        .collect();
    (!omitted.is_empty()).then(|| {
        format!(
            "plan {} left out {}; if the data checks find that a restart would lose data there, \
             the roll is refused and prints the --accept-loss flag to add",
            plan.id,
            format_names(&omitted)
        )
    })
}

/// Reports why the newest plan failed to roll back, while there is still something to roll back.
fn failed_rollback_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let plan = state
        .plans
        .values()
        .rev()
        .find(|plan| plan.executed_wall_ms.is_some())?;
    let wait = wait_reasons::rollback_failed(plan)?;
    let update = state.plans.get(&plan.rolls_back.unwrap_or(plan.id))?;
    // A node that is marked down has a wait of its own.
    let is_marked_down = |name: &NodeName| {
        state
            .nodes
            .get(name)
            .is_some_and(|node| node.marked_down.is_some())
    };
    let remaining = targets(state, update);
    if state.active_plan().is_some() || remaining.keys().all(is_marked_down) {
        return None;
    }
    // The same command would fail again, unless `add_rollback_flags` has flags to add.
    let mut samples = view.hosts.values().filter_map(Host::fresh_sample);
    let needs_flags = samples.any(|sample| {
        let data = &sample.remarks.data;
        data.rollback_needs_skip_rehearsal || !data.rollback_loses.is_empty()
    });
    Some(if needs_flags {
        wait.help(
            "to roll back anyway",
            format!("aegis-updates rollback {}", update.id),
        )
    } else {
        wait
    })
}

/// Returns whether each scope runs one version, and so do the nodes outside all scopes. Such a
/// difference is taken to be deliberate.
fn is_by_scope(state: &State, running_digests: &BTreeMap<&NodeName, Digest>) -> bool {
    let is_uniform = |is_in: &dyn Fn(&NodeName) -> bool| {
        let group = running_digests.iter().filter(|(name, _)| is_in(name));
        group
            .map(|(_, digest)| digest)
            .collect::<BTreeSet<_>>()
            .len()
            <= 1
    };
    let scopes = || state.scopes.values();
    let is_unscoped = |name: &NodeName| !scopes().any(|scope| scope.nodes.contains(name));
    scopes().next().is_some()
        && is_uniform(&is_unscoped)
        && scopes().all(|scope| is_uniform(&|name| scope.nodes.contains(name)))
}

/// Reports a state snapshot that is waiting for database backups, which also delays later
/// snapshots.
fn backup_wait(snapshot: &snapshots::Snapshot) -> Option<Wait> {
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

/// Reports nodes that run a revoked release. They are not stopped, because that would cause an
/// outage.
fn revoked_release_waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let running_digests = running_digests(state, view);
    let wait = |quarantine: &Quarantine| {
        let affected = running_digests
            .iter()
            .filter(|(_, digest)| **digest == quarantine.sha256);
        let nodes: Vec<&NodeName> = affected.map(|(name, _)| *name).collect();
        let scheduled_rollbacks = roll_back_revoked::pending_rollbacks(state)
            .filter(|(_, node, _)| nodes.contains(&node));
        let scheduled_rollbacks: Vec<_> = scheduled_rollbacks
            .map(|(_, node, when)| (node, when))
            .collect();
        let mut wait = wait_reasons::revoked(quarantine, &nodes, &scheduled_rollbacks);
        wait.help = mixed_versions::suggest(state, &running_digests, Some(nodes.first()?));
        let purpose = "to list other releases";
        Some(if wait.help.is_empty() {
            wait.help(purpose, "aegis-updates release list")
        } else {
            wait
        })
    };
    let quarantined = state.quarantine.values();
    let quarantined =
        quarantined.filter(|quarantined| quarantined.is_revoked() && state.active_plan().is_none());
    quarantined.filter_map(wait).collect()
}

/// Reports releases that a builder could not reproduce, until they are quarantined. Either the
/// release or the builder may be compromised.
fn disputed_release_waits(state: &State) -> impl Iterator<Item = Wait> {
    let disputes = state
        .repositories
        .values()
        .flat_map(|repository| &repository.metadata.disputed);
    let unresolved = disputes.filter(|(sha256, _)| !state.quarantine.contains_key(*sha256));
    unresolved.map(|(_, dispute)| wait_reasons::disputed(dispute))
}

/// Returns the binary that each node runs or, if its database is down, would start.
fn running_digests<'a>(state: &'a State, view: &ClusterView) -> BTreeMap<&'a NodeName, Digest> {
    let running_digest = |node: &'a Node| {
        let sample = view.hosts.get(&node.name).and_then(Host::fresh_sample);
        let running = sample.and_then(|sample| sample.digest);
        let reported = || node.database.digest.or(node.database.installed);
        Some((&node.name, running.or_else(reported)?))
    };
    state.nodes.values().filter_map(running_digest).collect()
}

/// Returns the version of a binary according to a node that runs it, or else a plan. Falls back to
/// the short digest.
fn version_of(state: &State, view: &ClusterView, digest: Digest) -> String {
    let samples = view.hosts.values().filter_map(Host::fresh_sample);
    let mut reported = samples.filter(|sample| sample.digest == Some(digest));
    let reported = reported.find_map(|sample| sample.version.clone());
    let recorded = || {
        let databases = state.nodes.values().map(|node| &node.database);
        let mut running = databases.filter(|database| database.digest == Some(digest));
        running.find_map(|database| database.version.clone())
    };
    reported
        .or_else(|| restart::version_of(state, digest))
        .or_else(recorded)
        .unwrap_or_else(|| digest.short())
}

/// Reports a release in the repository that is newer than what every node runs.
fn new_release_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    // The table holds at most one repository, under the key `()`.
    let repository = state.repositories.get(&())?;
    let newest = roll_newest::newest_installable(state)?;
    let is_older = |node: &Node| {
        let running = node.database.version.as_deref();
        running.is_some_and(|running| version::is_newer(&newest.version, running))
    };
    let is_new = !state.nodes.is_empty()
        && state.nodes.values().all(is_older)
        && state.active_plan().is_none()
        && !state.quarantine.contains_key(&newest.sha256)
        && !was_rolled_back(state, newest.sha256);
    let blockers = automatic::blockers(state, view);
    let window = repository.window.as_ref();
    is_new.then(|| wait_reasons::release_available(&newest.version, window, &blockers))
}

/// Returns whether a rollback plan undid this release. Such a release is not advertised again, but
/// can still be rolled by version.
fn was_rolled_back(state: &State, release: Digest) -> bool {
    let mut undone = state.plans.values().filter_map(|plan| plan.rolls_back);
    undone.any(|plan| {
        let undone = state
            .plans
            .get(&plan)
            .and_then(|plan| plan.release.as_ref());
        undone.is_some_and(|undone| undone.sha256 == release)
    })
}

/// Reports nodes that no plan may change, because an operator has not enabled (armed) them yet.
fn observe_only_wait(state: &State) -> Option<Wait> {
    let unarmed_nodes = state.nodes.values().filter(|node| node.observe_only);
    let names: Vec<&str> = unarmed_nodes.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| wait_reasons::observe_only(&names))
}

/// Reports that a two-node cluster has a single voter, whose host must stay up.
fn two_node_wait(state: &State) -> Option<Wait> {
    let mut voters = state.head.membership.voters.iter();
    let voter = state.node_of_member(*voters.next()?)?;
    let is_sole_voter = state.nodes.len() == 2 && voters.next().is_none();
    is_sole_voter.then(|| wait_reasons::two_nodes(voter.name.as_str()))
}
