//! The CLI's side of the data checks, which stop a plan that would lose data: the flags that relax
//! them, `plan preview --rehearse`, and the notes that the checks leave in a plan.
//!
//! A rehearsal is a trial run of the new binary on a copy of a node's data.

use std::collections::BTreeMap;

use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{CreatePlan, RollBack};
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use clap::Args;

use super::node_name;
use crate::output::wrap::{WIDTH, wrapped};

#[derive(Debug, Clone, Default, Args)]
pub struct DataArgs {
    /// Proceed even if data in these models would be lost
    ///
    /// Takes a comma-separated list of sql, keys, documents, timeseries, graph, vault, users, roles,
    /// consent, vectors, fulltext, geo, columnar, objects, widecolumn, ledger, configured models,
    /// other-files, replicated-writes and moved-writes. With Aegis, other-files also covers vectors,
    /// fulltext, geo, columnar, objects, widecolumn, ledger and the configured models.
    #[arg(long, value_name = "MODEL", value_delimiter = ',')]
    accept_loss: Vec<String>,
    /// Skip the rehearsal of the binary on a copy of each node's data
    ///
    /// Each node's records are still counted after its restart, but values are not compared and a
    /// rollback converts nothing.
    #[arg(long)]
    skip_rehearsal: bool,
}

impl DataArgs {
    /// Adds these flags to a plan request.
    pub fn apply_to(self, mut plan: CreatePlan) -> CreatePlan {
        plan.accept_loss.extend(self.accept_loss);
        plan.skip_rehearsal |= self.skip_rehearsal;
        plan
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RollbackDataArgs {
    #[command(flatten)]
    data: DataArgs,
    /// Apply --accept-loss only to these nodes, separated by commas
    ///
    /// The other nodes are rolled back too. If one of them would lose data, the rollback is refused.
    #[arg(
        long,
        value_name = "NODE",
        value_delimiter = ',',
        value_parser = node_name::validated,
        requires = "accept_loss"
    )]
    accept_loss_on: Option<Vec<NodeName>>,
}

impl RollbackDataArgs {
    /// Builds a request to roll back all of a plan's nodes with these flags.
    pub(crate) fn into_rollback_request(self) -> RollBack {
        let names = |nodes: Vec<NodeName>| nodes.iter().map(NodeName::to_string).collect();
        RollBack {
            accept_loss: self.data.accept_loss,
            accept_loss_on: self.accept_loss_on.map(names),
            skip_rehearsal: self.data.skip_rehearsal,
            ..RollBack::default()
        }
    }
}

/// Returns the flags to add to the suggested `rollback` command.
///
/// A host normally buffers the writes that peers replicate to it during a restart. If the update
/// accepted losing them because a host cannot do that, the rollback must accept it too.
pub(crate) fn rollback_flags(plan: &Plan) -> String {
    match &plan.data_policy {
        Some(policy) if policy.accepts(REPLICATED_WRITES) => {
            format!(" --accept-loss {REPLICATED_WRITES}")
        }
        _ => String::new(),
    }
}

/// Formats the findings of the plan's data checks as wrapped lines. Each distinct note appears
/// once, with the nodes that reported it.
pub(crate) fn notes(plan: &Plan) -> Vec<String> {
    let mut nodes_by_note: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in &plan.nodes {
        for note in &node.data_notes {
            nodes_by_note
                .entry(note)
                .or_default()
                .push(node.node.as_str());
        }
    }
    // Keep the order in which the hosts reported them.
    let reported = plan.nodes.iter().flat_map(|node| &node.data_notes);
    let mut groups: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
    for note in reported {
        if let Some(nodes) = nodes_by_note.remove(note.as_str()) {
            groups.entry(nodes).or_default().push(note);
        }
    }
    let mut lines = Vec::new();
    for (nodes, notes) in groups {
        if let ([note], true) = (&notes[..], nodes.len() == plan.nodes.len().max(2)) {
            lines.extend(wrapped(&format!("Note: {note}"), WIDTH, "  "));
            continue;
        }
        lines.push(format!("Data on {}:", format_names(&nodes)));
        for note in notes {
            let item = wrapped(&format!("- {note}"), WIDTH - 2, "  ");
            lines.extend(item.into_iter().map(|line| format!("  {line}")));
        }
    }
    lines
}
