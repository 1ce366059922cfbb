//! Everything that the clients and the operator observed in a round. Times count from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::client::Dataset;
use super::ledger::Discrepancy;

#[derive(Debug, Default)]
pub struct History {
    pub audits: Vec<Audit>,
    pub commands: Vec<CommandRun>,
    /// The start and end of each `status` call that reported OK.
    pub ok_statuses: Vec<(Duration, Duration)>,
    /// When `status` first reported that a node lost data in a model.
    pub reported_losses: BTreeMap<(usize, &'static str), Duration>,
    /// The faults that took effect.
    pub injected: BTreeSet<String>,
    /// The last status, if following the advice did not lead to a healthy cluster.
    pub dead_end: Option<String>,
    /// For each node, the number of its peers' rows that it lacks at the end.
    pub missing_replicas: BTreeMap<usize, usize>,
}

/// One reading of all datasets on a node.
#[derive(Debug, Clone)]
pub struct Audit {
    pub started: Duration,
    pub ended: Duration,
    pub node: usize,
    pub version: String,
    /// Whether the node was ready both before and after the reading.
    pub is_ready: bool,
    pub discrepancies: BTreeMap<Dataset, Discrepancy>,
}

/// A command that the operator ran.
#[derive(Debug, Clone)]
pub struct CommandRun {
    pub started: Duration,
    pub ended: Duration,
    /// The arguments, without the flags that the harness adds.
    pub line: String,
    pub exit_code: i32,
    pub output: String,
}

impl CommandRun {
    pub fn accepted_models(&self) -> Vec<&str> {
        let lists = self.line.split("--accept-loss ").skip(1);
        let lists = lists.filter_map(|rest| rest.split(' ').next());
        lists.flat_map(|list| list.split(',')).collect()
    }

    pub fn is(&self, subcommand: &str) -> bool {
        format!("{} ", self.line).starts_with(&format!("{subcommand} "))
    }
}
