//! Reports nodes that run different binaries, and a rollback that left them so.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Kind;

use crate::advice::remedy::Remedy;
use crate::advice::wait_reasons::{Help, Wait, WaitKind};
use crate::advice::{mixed_versions, wait_reasons};
use crate::state_machine::commands::plan::roll_back_plan::{newest_update, targets};
use crate::state_machine::state::State;
use crate::state_machine::{no_return, restart};

/// Reports nodes that run different binaries, unless an active plan is changing them.
pub(super) fn mixed_versions_wait(state: &State, view: &ClusterView) -> Option<Wait> {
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
    if let Some(omitted) = omitted_in_memory(state, view, &running_digests) {
        wait.kind = WaitKind::Offer;
        return Some(wait.then(format!(
            "the last update left out {omitted}, where a restart erases all data because there is no --data-dir"
        )));
    }
    // Suggest nothing during a drain, or for versions that differ by scope on purpose.
    if state.active_plan().is_some() {
        wait = wait.then("no roll or rollback can start until the drain ends");
    } else if wait.kind != WaitKind::Offer {
        wait.help = mixed_versions::suggest(state, &running_digests, None);
        if wait.help.is_empty() && no_return::passed(state).next().is_some() {
            wait = wait.help_roll_forward();
        }
        if wait.help.iter().any(Help::is_roll) {
            wait.next = omitted_nodes_note(state, &running_digests);
        }
    }
    Some(wait)
}

/// Names the nodes without a data directory that the newest update left out, if all other nodes run
/// one binary. Such a difference is deliberate, and no roll ends it without a loss.
fn omitted_in_memory(
    state: &State,
    view: &ClusterView,
    running_digests: &BTreeMap<&NodeName, Digest>,
) -> Option<String> {
    let is_started = |plan: &&Plan| plan.is_update() && plan.nodes.values().any(|it| it.permitted);
    let plan = state.plans_newest_first().find(is_started)?;
    let (omitted, others): (Vec<_>, Vec<_>) = running_digests.iter().partition(|&(&name, _)| {
        view.hosts.get(name).is_some_and(|it| it.is_in_memory) && !plan.nodes.contains_key(name)
    });
    let digests: BTreeSet<_> = others.iter().map(|(_, digest)| digest).collect();
    let names: Vec<&str> = omitted.iter().map(|(name, _)| name.as_str()).collect();
    (digests.len() == 1).then(|| format_names(&names))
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
pub(super) fn failed_rollback_wait(state: &State, view: &ClusterView) -> Option<Wait> {
    let plan = state
        .plans_newest_first()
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
        wait.suggest("to roll back anyway", Remedy::Rollback(Some(update.id)))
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

/// Returns the binary that each node runs or, if its database is down, would start.
pub(super) fn running_digests<'a>(
    state: &'a State,
    view: &ClusterView,
) -> BTreeMap<&'a NodeName, Digest> {
    let running_digest = |node: &'a Node| {
        let sample = view.fresh_sample(&node.name);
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
