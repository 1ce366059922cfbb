//! Suggests the roll that starts a binary which was installed outside aegis-updates, usually by a
//! package manager, while the database kept running.
//!
//! A roll verifies the file like any release and can be rolled back. `restart` is no alternative,
//! because it keeps the running binary.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::spec::Release;

use super::remedy::Remedy;
use super::unreadable_data;
use super::wait_reasons::{DRIFTED, Help, Wait, WaitKind};
use crate::state_machine::restart::version_of;
use crate::state_machine::state::State;

/// Adds one suggestion per binary: to the first report of its drift, or else in a wait of its own.
pub(super) fn add_advice(state: &State, view: &ClusterView, waits: &mut Vec<Wait>) {
    for wait in waits.iter_mut().filter(|wait| wait.code == DRIFTED) {
        add_cause(state, view, wait);
    }
    if state.active_plan().is_some() {
        return;
    }
    let mut replaced: BTreeMap<Digest, Vec<&Node>> = BTreeMap::new();
    for node in state.nodes.values() {
        if let Some(digest) = unstarted_binary(node)
            && !state.quarantine.contains_key(&digest)
            && unreadable_data::finding(view, node).is_none_or(|it| it.binary != digest)
        {
            replaced.entry(digest).or_default().push(node);
        }
    }
    for (digest, nodes) in replaced {
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        let Some(first) = nodes.first() else { continue };
        let help = roll_help(state, view, digest, first, &names);
        let reports_drift = |wait: &&mut Wait| {
            let subject = wait.subject.as_deref();
            wait.code == DRIFTED && subject.is_some_and(|name| names.contains(&name))
        };
        if let Some(wait) = waits.iter_mut().find(reports_drift) {
            wait.help.insert(0, help);
        } else {
            let names = format_names(&names);
            let detail = format!("the binary that is installed on {names} is not running yet");
            let wait = Wait::new(WaitKind::Offer, "new_binary", None, detail);
            let help = vec![help];
            waits.push(Wait { help, ..wait });
        }
    }
}

/// Adds what the host knows to a report of drift. A node has only one wait, and the host's problem can be
/// the cause of the drift.
fn add_cause(state: &State, view: &ClusterView, wait: &mut Wait) -> Option<()> {
    let name: NodeName = wait.subject.as_deref()?.parse().ok()?;
    let node = state.nodes.get(&name)?;
    let remarks = &view.fresh_sample(&name)?.remarks;
    if let Some(file) = &remarks.shared_binary
        && let Some(release) = unplanned_release(state, node)
    {
        wait.detail = format!(
            "{name} runs {} without data checks, because it was restarted, as after a crash, from the shared \
             binary {file}, which follows the newest release on its host ({})",
            release.version,
            node.drift.as_ref()?
        );
        for help in &mut wait.help {
            help.when = "to keep that release, after you have checked the data".to_owned();
        }
    }
    wait.detail = format!("{}; {}", wait.detail, remarks.problem.as_ref()?);
    Some(())
}

/// Returns the release that the node runs, if plans have rolled it only to other nodes.
fn unplanned_release<'a>(state: &'a State, node: &Node) -> Option<&'a Release> {
    let mut found = None;
    for plan in state.plans.values().filter(|plan| plan.is_update()) {
        if let Some(release) = &plan.release
            && node.database.digest == Some(release.sha256)
        {
            if plan.nodes.get(&node.name).is_some_and(|it| it.permitted) {
                return None;
            }
            found = Some(release);
        }
    }
    found
}

/// Returns the externally installed binary, if the database runs another one.
fn unstarted_binary(node: &Node) -> Option<Digest> {
    let (running, installed) = node.database.digest.zip(node.database.installed)?;
    let is_external = node.drift.is_some() || node.accepted_digest == Some(installed);
    (is_external && running != installed).then_some(installed)
}

/// Builds the command that rolls the binary from the host of `source` to the nodes in `names`.
fn roll_help(
    state: &State,
    view: &ClusterView,
    digest: Digest,
    source: &Node,
    names: &[&str],
) -> Help {
    let databases = state.nodes.values().map(|node| &node.database);
    let mut running = databases.filter(|database| database.digest == Some(digest));
    let reported = running.find_map(|database| database.version.clone());
    let version = version_of(state, digest).or(reported);
    let version = version.as_deref().unwrap_or("VERSION").to_owned();
    let sample = view.fresh_sample(&source.name);
    let file = sample.and_then(|sample| sample.remarks.replaced_binary.as_deref());
    let file = file.unwrap_or("FILE").to_owned();
    let when = format!("on {}, to start the installed binary", source.name);
    let mut help = Remedy::RollFile { version, file }.help(when);
    if names.len() < state.nodes.len() {
        help.command += &format!(" --nodes {}", names.join(","));
    }
    help
}
