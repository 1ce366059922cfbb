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

use super::remedy::Remedy;
use super::unreadable_data;
use super::wait_reasons::{Help, Wait, WaitKind};
use crate::state_machine::restart::version_of;
use crate::state_machine::state::State;

/// Adds one suggestion per binary: to the first report of its drift, or else in a wait of its own.
pub(super) fn add_advice(state: &State, view: &ClusterView, waits: &mut Vec<Wait>) {
    add_host_problems(view, waits);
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
            wait.code == "drifted" && subject.is_some_and(|name| names.contains(&name))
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

/// Adds the host's problem to each report of drift. A node has only one wait, and the problem can be
/// the cause of the drift, such as a start from a shared binary.
fn add_host_problems(view: &ClusterView, waits: &mut [Wait]) {
    let problem_of = |subject: &str| {
        let name: NodeName = subject.parse().ok()?;
        let sample = view.fresh_sample(&name)?;
        sample.remarks.problem.clone()
    };
    for wait in waits.iter_mut().filter(|wait| wait.code == "drifted") {
        if let Some(problem) = wait.subject.as_deref().and_then(problem_of) {
            wait.detail = format!("{}; {problem}", wait.detail);
        }
    }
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
