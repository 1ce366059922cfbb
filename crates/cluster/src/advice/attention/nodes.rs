//! Reports the problems of single nodes, such as an unreachable daemon or an unhealthy database.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, STUCK_AFTER};
use aegis_updates_model::base::text::format_times;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host, Liveness, Sample};
use aegis_updates_model::plans::spec::Release;

use super::versions::running_digests;
use crate::advice::remedy::Remedy;
use crate::advice::wait_reasons::{Help, Wait};
use crate::advice::{degraded, down_hosts, mixed_versions, wait_reasons};
use crate::state_machine::no_return;
use crate::state_machine::state::State;

/// Returns the node's most serious problem, if it has one.
pub(super) fn node_wait(state: &State, view: &ClusterView, node: &Node) -> Option<Wait> {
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
    if let Some(detail) = &sample.remarks.problem
        && !sample.remarks.is_problem_passing
    {
        return Some(wait_reasons::host_trouble(name, detail));
    }
    if node.marked_down.is_some() {
        let remedies = mixed_versions::suggest(state, &running_digests(state, view), Some(name));
        return Some(down_hosts::returned_wait(state, node, sample, remedies));
    }
    let is_out_of_rotation = sample.drained || !sample.ready;
    is_out_of_rotation.then(|| wait_reasons::out_of_rotation(name))
}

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
            "the health of the database on {} is unknown, and the node stays in service: {why}",
            node.name
        );
        return wait;
    }
    wait.for_ms = host.unhealthy_for.map(|unhealthy_for| unhealthy_for.0);
    if let count @ 1.. = sample.remarks.crashes {
        wait.detail += &format!("; it has crashed {}", format_times(count));
    }
    // A database is expected to be down during a step. The newest sample can predate the plan's end.
    let is_in_step = sample.step.is_some() && state.active_plan().is_some();
    if !is_in_step && let Some(settings) = &sample.remarks.changed_settings {
        wait.detail = format!("{}; {settings}", wait.detail);
    }
    let is_installed = |release: &Release| node.database.installed == Some(release.sha256);
    if no_return::passed(state).any(is_installed) && state.active_plan().is_none() {
        wait = wait.help_roll_forward();
    }
    let remedies = match state.active_plan() {
        Some(plan) if plan.cancelling => {
            vec![Remedy::Rollback(Some(plan.id)).help("to roll it back now")]
        }
        // The node was removed in its restart, and the plan now waits for it without repairing it.
        Some(plan)
            if plan.is_advancing()
                && node.database.drained
                && !plan.nodes.contains_key(&node.name) =>
        {
            vec![Help::new(
                "first",
                format!("aegis-updates plan cancel {}", plan.id),
            )]
        }
        Some(_) => Vec::new(),
        // A rollback cannot repair a problem of the host, but it can repair one of the data.
        None if sample.remarks.problem.is_some()
            && sample.remarks.data.is_clear()
            && node.slot.is_none() =>
        {
            Vec::new()
        }
        None => mixed_versions::suggest(state, &running_digests(state, view), Some(&node.name)),
    };
    let can_roll = state.active_plan().is_none() && degraded::can_start_plan(state, view);
    let rollback_loses_data = !sample.remarks.data.rollback_loses.is_empty();
    if can_roll && rollback_loses_data {
        wait = wait.suggest(
            "if you have a fixed release, to keep all data",
            Remedy::RollFixed,
        );
    }
    // The release is not necessarily the cause of the failure.
    for mut help in remedies {
        help.when = format!("if the release is the cause, {}", help.when);
        wait.help.push(help);
    }
    // A plan left the node down, and the binary that a rollback returns to may fail as well.
    let suggests_release = wait
        .help
        .iter()
        .any(|it| matches!(it.remedy, Some(Remedy::RollFixed | Remedy::RollForward)));
    // If a plan left another node down, each of the two blocks a plan that covers only the other.
    let is_any_left_down = state.nodes.values().any(|it| it.slot.is_some());
    if can_roll
        && is_any_left_down
        && !suggests_release
        && sample.remarks.changed_settings.is_none()
    {
        wait = wait.suggest("if you have a fixed release", Remedy::RollFixed);
    }
    // A later plan has freed its slot without starting it, so no rollback includes it any more.
    if can_roll && (sample.drained || node.database.drained) && wait.help.len() == 1 {
        wait = wait.suggest("to start it", Remedy::restart(&[node.name.as_str()]));
    }
    wait
}

/// Reports the databases that refuse their host's login, so that their secrets cannot be exported.
pub(super) fn login_waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let is_refused = |name: &&NodeName| {
        let sample = view.fresh_sample(name);
        sample.is_some_and(|it| it.healthy && it.remarks.data.is_export_login_refused)
    };
    let names = state.nodes.keys().filter(is_refused);
    names.map(wait_reasons::login_refused).collect()
}

/// Reports databases whose configured settings have changed since they were started.
pub(super) fn settings_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let changed = changed_settings(state, view).map(|(name, _)| name.as_str());
    let changed: Vec<&str> = changed.collect();
    let should_report = !changed.is_empty() && state.active_plan().is_none();
    should_report.then(|| wait_reasons::new_settings(&changed))
}

/// Reports the units whose edits systemd has not loaded.
pub(super) fn reload_waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let wait = |name| {
        let unit = view.fresh_sample(name)?.remarks.unit_to_reload.as_ref()?;
        let is_idle = state.active_plan_of(name).is_none();
        is_idle.then(|| wait_reasons::unit_not_reloaded(name, unit))
    };
    state.nodes.keys().filter_map(wait).collect()
}

pub(super) fn changed_settings<'a>(
    state: &'a State,
    view: &'a ClusterView,
) -> impl Iterator<Item = (&'a NodeName, &'a str)> {
    state.nodes.keys().filter_map(|name| {
        let sample = view.fresh_sample(name)?;
        Some((name, sample.remarks.pending_changes.as_deref()?))
    })
}

/// Reports nodes that no plan may change, because an operator has not armed them yet.
pub(super) fn observe_only_wait(state: &State) -> Option<Wait> {
    let unarmed_nodes = state.nodes.values().filter(|node| node.observe_only);
    let names: Vec<&str> = unarmed_nodes.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| wait_reasons::observe_only(&names))
}
