//! Adds up a plan's routine findings, and selects those that its report must show in full.

use std::collections::BTreeSet;

use aegis_updates_api::plan::{NodeStatus, Plan, PlanNode};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::text::{format_names, format_times};
use aegis_updates_model::plans::findings::{FindingKind, LOGINS, NodeFinding};

use crate::options::data_policy::notes;

fn kinds(node: &PlanNode) -> impl Iterator<Item = FindingKind> {
    node.findings.iter().map(|it| it.kind.clone())
}

/// Returns what a restart forgets on any node.
pub(super) fn forgotten(plan: &Plan) -> BTreeSet<String> {
    let data = |kind| match kind {
        FindingKind::Forgets { data } => data,
        _ => Vec::new(),
    };
    plan.nodes.iter().flat_map(kinds).flat_map(data).collect()
}

/// Returns where the hosts have stored the plan's copies, if that is known.
fn copy_locations(plan: &Plan) -> Option<String> {
    let location = |kind| match kind {
        FindingKind::Copied { location, .. } => location,
        _ => None,
    };
    let locations = plan.nodes.iter().flat_map(kinds).filter_map(location);
    let locations = Vec::from_iter(BTreeSet::from_iter(locations));
    (!locations.is_empty()).then(|| format!("in {}", format_names(&locations)))
}

/// Lists the kinds of data in `forgotten` that were not `mentioned` before.
fn describe_forgotten(forgotten: &BTreeSet<String>, mentioned: &BTreeSet<String>) -> String {
    let rest = Vec::from_iter(forgotten.difference(mentioned).cloned());
    if mentioned.is_empty() {
        NodeFinding::forgets(rest).text
    } else {
        format!("a restart also forgets: {}", rest.join(", "))
    }
}

/// Formats the findings that are not routine, except those that `is_shown`, and those that list only
/// `mentioned` kinds of forgotten data. A rehearsal has nothing else to report, so it also gets the
/// routine ones.
pub(super) fn notable(
    plan: &Plan,
    mentioned: &BTreeSet<String>,
    is_shown: impl Fn(&PlanNode, &NodeFinding) -> bool,
) -> Vec<String> {
    let is_brief = !plan.data_policy.as_ref().is_some_and(|it| it.rehearse_only);
    let forgets = describe_forgotten(&forgotten(plan), mentioned);
    let text_of = |finding: NodeFinding| match finding.kind {
        FindingKind::Forgets { .. } => forgets.clone(),
        _ => finding.text,
    };
    let mut rest = plan.clone();
    for node in &mut rest.nodes {
        let mut findings = node.findings.clone();
        findings.retain(|it| match &it.kind {
            FindingKind::Forgets { data } => data.iter().any(|it| !mentioned.contains(it)),
            kind => !(is_shown(node, it) || is_brief && kind.is_routine()),
        });
        node.data_notes = findings.into_iter().map(text_of).collect();
    }
    notes(&rest)
}

/// Returns the rows below the outcome of a plan that has ended.
pub(super) fn rows(plan: &Plan) -> Vec<String> {
    let (mut secrets, mut writes, mut seconds) = (0, 0, 0);
    for node in &plan.nodes {
        let mut carried = 0;
        for finding in kinds(node) {
            match finding {
                FindingKind::Carried { secrets } => carried = secrets,
                FindingKind::Replayed { writes: count } => writes += count,
                FindingKind::Held { seconds: held } => seconds = held.max(seconds),
                _ => {}
            }
        }
        secrets += carried;
    }
    // A finding of a node that has failed since says nothing about its state now.
    let nodes_with = |wanted: fn(FindingKind) -> bool| {
        let done = plan
            .nodes
            .iter()
            .filter(|it| matches!(it.status, NodeStatus::Updated | NodeStatus::RolledBack));
        let names = Vec::from_iter(
            done.filter(|it| kinds(it).any(wanted))
                .map(|it| it.node.as_str()),
        );
        match names.len() {
            0 => None,
            count if count == plan.nodes.len() && count > 1 => {
                Some("every node of the plan".to_owned())
            }
            _ => Some(format_names(&names)),
        }
    };
    let counted = |count: u64, noun: &str, verb: &str| {
        (count > 0).then(|| format!("{count} {noun}{} {verb}", if count == 1 { "" } else { "s" }))
    };
    let (most, longest) = (
        plan.cost.max_out_of_rotation,
        format_duration(plan.cost.longest_out_of_rotation_ms),
    );
    let data = [
        nodes_with(|it| it == FindingKind::Checked).map(|nodes| format!("checked on {nodes}")),
        counted(secrets, "secret", "kept"),
        counted(writes, "replicated write", "replayed"),
    ];
    let clients = [
        nodes_with(|it| matches!(it, FindingKind::Held { .. }))
            .map(|nodes| format!("held for at most {seconds} s on {nodes}")),
        forgotten(plan)
            .contains(LOGINS)
            .then(|| "they must log in again".to_owned()),
    ];
    let copies = [
        copy_locations(plan),
        nodes_with(|it| matches!(it, FindingKind::Copied { expires: true, .. }))
            .map(|_| "expire 7 days after the plan".to_owned()),
        nodes_with(|it| matches!(it, FindingKind::Copied { expires: false, .. }))
            .map(|nodes| format!("have no expiry on {nodes}")),
    ];
    let crashed = plan.nodes.iter().filter(|it| it.crashes > 0);
    let crashes = Vec::from_iter(
        crashed.map(|it| Some(format!("{} crashed {}", it.node, format_times(it.crashes)))),
    );
    let nodes = [Some(format!(
        "at most {most} out of service at a time, for up to {longest}"
    ))];
    let row = |(label, parts): (&str, &[Option<String>])| {
        let parts = Vec::from_iter(parts.iter().flatten().cloned());
        (most > 0 && !parts.is_empty()).then(|| format!("  {label:9} {}", parts.join("; ")))
    };
    [
        ("Crashes", &crashes[..]),
        ("Data", &data),
        ("Copies", &copies),
        ("Clients", &clients),
        ("Nodes", &nodes),
    ]
    .into_iter()
    .filter_map(row)
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgotten_data_is_listed_only_once() {
        let all = BTreeSet::from(["logins", "streams"].map(str::to_owned));
        let first = describe_forgotten(&all, &BTreeSet::new());
        assert_eq!(first, "a restart forgets: logins, streams");
        let later = describe_forgotten(&all, &BTreeSet::from(["streams".to_owned()]));
        assert_eq!(later, "a restart also forgets: logins");
    }
}
