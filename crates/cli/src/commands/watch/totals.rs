//! Adds up a plan's routine findings, and selects those that its report must show in full.

use std::collections::BTreeSet;

use aegis_updates_api::plan::{NodeStatus, Plan, PlanNode};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::text::{format_names, format_times};
use aegis_updates_model::data::routine::{FORGETS, LOGINS, Routine};

use crate::options::data_policy::notes;

fn routine(node: &PlanNode) -> impl Iterator<Item = Routine> {
    node.data_notes.iter().filter_map(|it| Routine::of(it))
}

fn forgotten(plan: &Plan) -> BTreeSet<&str> {
    let notes = plan.nodes.iter().flat_map(|it| &it.data_notes);
    notes
        .filter_map(|it| it.strip_prefix(FORGETS))
        .flat_map(|it| it.split(", "))
        .collect()
}

/// Formats the findings that are not routine, except those that `is_shown`. A rehearsal has nothing
/// else to report, so it gets all of them.
pub(in crate::commands) fn notable(
    plan: &Plan,
    is_shown: impl Fn(&PlanNode, &str) -> bool,
) -> Vec<String> {
    let is_brief = !plan.data_policy.as_ref().is_some_and(|it| it.rehearse_only);
    let forgets = FORGETS.to_owned() + &Vec::from_iter(forgotten(plan)).join(", ");
    let mut rest = plan.clone();
    for (node, original) in rest.nodes.iter_mut().zip(&plan.nodes) {
        node.data_notes
            .retain(|it| !(is_shown(original, it) || is_brief && Routine::of(it).is_some()));
        for note in node
            .data_notes
            .iter_mut()
            .filter(|it| it.starts_with(FORGETS))
        {
            note.clone_from(&forgets);
        }
    }
    notes(&rest)
}

/// Returns the rows below the outcome of a plan that has ended.
pub(super) fn rows(plan: &Plan) -> Vec<String> {
    let (mut secrets, mut writes, mut seconds) = (0, 0, 0);
    for node in &plan.nodes {
        let mut carried = 0;
        for finding in routine(node) {
            match finding {
                Routine::Carried { secrets } => carried = secrets,
                Routine::Replayed { writes: count } => writes += count,
                Routine::Held { seconds: held } => seconds = held.max(seconds),
                _ => {}
            }
        }
        secrets += carried;
    }
    // A finding of a node that has failed since says nothing about its state now.
    let nodes_with = |wanted: fn(Routine) -> bool| {
        let done = plan
            .nodes
            .iter()
            .filter(|it| matches!(it.status, NodeStatus::Updated | NodeStatus::RolledBack));
        let names = Vec::from_iter(
            done.filter(|it| routine(it).any(wanted))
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
        nodes_with(|it| it == Routine::Checked).map(|nodes| format!("checked on {nodes}")),
        counted(secrets, "secret", "kept"),
        counted(writes, "replicated write", "replayed"),
    ];
    let clients = [
        nodes_with(|it| matches!(it, Routine::Held { .. }))
            .map(|nodes| format!("held for at most {seconds} s on {nodes}")),
        forgotten(plan)
            .contains(LOGINS)
            .then(|| "they must log in again".to_owned()),
    ];
    let crashed = plan.nodes.iter().filter(|it| it.crashes > 0);
    let crashes = Vec::from_iter(
        crashed.map(|it| Some(format!("{} crashed {}", it.node, format_times(it.crashes)))),
    );
    let rotation = [Some(format!(
        "at most {most} out at a time, for up to {longest}"
    ))];
    let row = |(label, parts): (&str, &[Option<String>])| {
        let parts = Vec::from_iter(parts.iter().flatten().cloned());
        (most > 0 && !parts.is_empty()).then(|| format!("  {label:9} {}", parts.join("; ")))
    };
    [
        ("Crashes", &crashes[..]),
        ("Data", &data),
        ("Clients", &clients),
        ("Rotation", &rotation),
    ]
    .into_iter()
    .filter_map(row)
    .collect()
}
