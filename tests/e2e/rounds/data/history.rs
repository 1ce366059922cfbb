//! Everything that the clients and the operator observed in a round. Times count from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::client::Dataset;
use super::ledger::Discrepancy;
use crate::rounds::harness::cli::CommandRun;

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
