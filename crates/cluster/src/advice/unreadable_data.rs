//! Reports a binary that was installed outside a plan and cannot read the node's data (R26).
//!
//! The host's health sample is the source, so `node accept` does not end the condition.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::UnreadableData;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::Plan;

use super::data_advice::join_models;
use super::mixed_versions;
use super::remedy::Remedy;
use super::wait::{Help, Wait, WaitKind};
use crate::state_machine::restart::version_of;
use crate::state_machine::state::State;

const DATA_UNREADABLE: &str = "data_unreadable";

/// Returns the host's finding, if its binary is still running or installed.
pub(super) fn finding<'a>(view: &'a ClusterView, node: &Node) -> Option<&'a UnreadableData> {
    let sample = view.fresh_sample(&node.name)?;
    let found = sample.remarks.data.unreadable.as_ref()?;
    let binaries = [node.database.digest, node.database.installed];
    binaries.contains(&Some(found.binary)).then_some(found)
}

/// Whether the host has yet to find out if the node's running and installed binaries read its data.
fn awaits_check(view: &ClusterView, node: &Node) -> bool {
    let sample = view.fresh_sample(&node.name);
    let examined = sample.and_then(|it| it.remarks.data.examined_binaries.as_ref());
    let binaries = [node.database.digest, node.database.installed];
    examined.is_some_and(|known| binaries.iter().flatten().any(|it| !known.contains(it)))
}

/// Puts a wait for each finding before all others, in place of the advice to accept the node's drift.
/// That advice also waits for the host's first check.
pub(super) fn add_waits(state: &State, view: &ClusterView, waits: &mut Vec<Wait>) {
    let found = |node| unreadable_wait(state, view, node);
    let added: Vec<Wait> = state.nodes.values().filter_map(found).collect();
    for wait in waits.iter_mut().filter(|wait| wait.code == "drifted") {
        let is_subject = |node: &&Node| wait.subject.as_deref() == Some(node.name.as_str());
        let node = state.nodes.values().find(is_subject);
        if added.iter().any(|it| it.subject == wait.subject) {
            wait.help.clear();
        } else if node.is_some_and(|it| awaits_check(view, it)) {
            wait.help.clear();
            wait.detail += "; its host is checking whether that binary reads the data";
        }
    }
    waits.splice(0..0, added);
}

fn unreadable_wait(state: &State, view: &ClusterView, node: &Node) -> Option<Wait> {
    let found = finding(view, node)?;
    let name = &node.name;
    let binary = describe(state, found.binary);
    let previous = describe(state, found.previous);
    let models = join_models(&found.models, " and ");
    let is_previous_running = node.database.digest == Some(found.previous);
    let mut detail = match is_previous_running {
        true => format!(
            "{binary} is installed on {name}, and cannot read the {models} that the running {previous} wrote. \
             Put the file of {previous} back before the database restarts. After a restart, writing"
        ),
        false => format!(
            "{name} has {binary}, which cannot read the {models} that {previous} wrote. \
             The files are still on disk, but writing"
        ),
    };
    detail += &format!(" to {models}");
    if found.models.contains("documents") {
        detail += ", such as creating a collection again,";
    }
    detail += " overwrites the unread files. If Puppet or Ansible installed the binary, move its pin \
               (see docs/runbooks/missing-data.md)";
    let mut wait = Wait::needs_operator(DATA_UNREADABLE, name, detail);
    match state.active_plan() {
        Some(plan) if plan.is_advancing() => {
            wait.kind = WaitKind::Passing;
            return Some(wait);
        }
        Some(plan) => wait.help.extend(cancel_help(plan)),
        None => {}
    }
    if is_previous_running {
        let when = format!("to put {previous} back, with a restart");
        return Some(wait.suggest(when, Remedy::restart(&[name.as_str()])));
    }
    wait.help.push(roll_help(state, view, found));
    let mut accept = Remedy::restart(&[name.as_str()]).help(format!(
        "to keep {binary} instead, giving up the unread {models}"
    ));
    accept.command += &format!(" --accept-loss {}", join_models(&found.models, ","));
    if node.drift.is_some() && node.database.digest == node.database.installed {
        // This clears the drift. `degraded::add_flags` adds it if the two binaries differ.
        accept.command += " --allow-drift";
    }
    wait.help.push(accept);
    Some(wait)
}

fn cancel_help(plan: &Plan) -> Option<Help> {
    let can_cancel = !plan.cancelling && plan.clone().cancelled().is_ok();
    can_cancel.then(|| Help::new("first", format!("aegis-updates plan cancel {}", plan.id)))
}

/// Builds the command that returns the previous binary to every node with the same finding.
fn roll_help(state: &State, view: &ClusterView, found: &UnreadableData) -> Help {
    let mut help = mixed_versions::roll_with_drift(state, found.previous).unwrap_or_else(|| {
        let version = version_of(state, found.previous).unwrap_or_else(|| "VERSION".to_owned());
        let file = "FILE".to_owned();
        Remedy::RollFile { version, file }.help("")
    });
    // A quarantined release must be allowed first.
    if help.remedy.is_none() {
        return help;
    }
    let previous = describe(state, found.previous);
    help.when = format!("to bring the data back with {previous}");
    let is_affected = |node: &&Node| {
        node.database.digest != Some(found.previous)
            && finding(view, node).is_some_and(|it| it.previous == found.previous)
    };
    let affected = state.nodes.values().filter(is_affected);
    let names: Vec<&str> = affected.map(|node| node.name.as_str()).collect();
    if names.len() < state.nodes.len() {
        help.command += &format!(" --nodes {}", names.join(","));
    }
    help
}

/// Names a binary by its version, if that is known.
fn describe(state: &State, binary: Digest) -> String {
    let databases = state.nodes.values().map(|node| &node.database);
    let mut running = databases.filter(|database| database.digest == Some(binary));
    let reported = running.find_map(|database| database.version.clone());
    let version = version_of(state, binary).or(reported);
    version.unwrap_or_else(|| format!("binary {}", binary.short()))
}
