//! Everything that the clients and the operator observed in a round. Times count from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use serde_json::Value;

use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::ledger::Mismatch;
use crate::rounds::harness::cli::{CommandRun, Status};
use crate::rounds::harness::hosts::name;

/// A node, and one of its models.
pub type NodeModel = (usize, String);

/// Stands for the cause of a model that is missing, and can still be restored.
const MISSING: &str = "missing";

#[derive(Debug, Clone, Default)]
pub struct History {
    pub incidents: Vec<Incident>,
    pub deadlocks: Vec<Deadlock>,
    pub stop: Option<Stop>,
    pub full_disk: Option<FullDisk>,
    /// What the operator found after a failure outside a plan.
    pub inspection: Option<Inspection>,
    pub commands: Vec<CommandRun>,
    /// When a client's write to each model was last acknowledged.
    pub last_writes: BTreeMap<NodeModel, Duration>,
    /// The models that `status` has reported as lost or missing, each with the causes that it gave.
    pub reported_losses: BTreeMap<NodeModel, BTreeSet<String>>,
    /// Every headline, condition and description of a node that `status` has shown.
    pub status_texts: BTreeSet<String>,
    /// Each node's findings in all plans.
    pub findings: Vec<(usize, String)>,
    /// What `status` showed, if the failed node was not rolled back automatically.
    pub stay: Option<Stay>,
    /// Whether the failing node ran the previous release before the operator reacted.
    pub has_returned: bool,
    /// Whether it did so after the operator had typed only the commands that were printed.
    pub has_returned_on_advice: bool,
    /// What `watch` prints for the roll, once it has ended.
    pub summary: String,
    /// The versions that are quarantined after the recovery.
    pub quarantined: Vec<String>,
    /// The records after the recovery.
    pub audit: Audit,
    /// The records after the operator has typed the printed restores, if there were any.
    pub audit_after_restore: Option<Audit>,
}

/// A crash or a hang of one process.
#[derive(Debug, Clone)]
pub struct Incident {
    pub node: usize,
    pub is_crash: bool,
    /// From the start of the process to the incident.
    pub uptime: Range<Duration>,
}

/// A process that ignores its stop.
#[derive(Debug, Clone)]
pub struct Deadlock {
    /// From the deadlock to the end of the process, or to the last time that it was seen.
    pub period: Range<Duration>,
    /// When the process got its first stop signal.
    pub signalled: Option<Duration>,
}

/// What happened while the operator wanted the database to stay stopped.
#[derive(Debug, Clone, Copy)]
pub struct Stop {
    pub was_started: bool,
    pub is_plan_paused: bool,
}

#[derive(Debug, Clone)]
pub struct FullDisk {
    pub period: Range<Duration>,
    /// Whether the daemon returned without the operator's help.
    pub has_daemon_returned: bool,
}

/// One reading of `status`, beside what the clients of the failing node find.
#[derive(Debug, Clone, Default)]
pub struct Inspection {
    /// The models that lack records from before the roll.
    pub lost_models: BTreeSet<String>,
    pub reported_models: BTreeSet<String>,
    pub is_ok: bool,
    pub headline: String,
    /// The `rollback` command that `status` prints.
    pub rollback: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Stay {
    pub headline: String,
    /// The models without whose loss the host refuses the rollback.
    pub refused_models: BTreeSet<String>,
    pub is_paused: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Audit {
    /// The datasets of each node that responded.
    pub holdings: Vec<Holding>,
    pub unreadable_nodes: Vec<usize>,
}

/// The acknowledged records of one dataset that a node lacks, or holds with an outdated value.
#[derive(Debug, Clone)]
pub struct Holding {
    pub node: usize,
    pub dataset: Dataset,
    pub missing: Vec<Mismatch>,
    /// The same for each of the node's copies.
    pub missing_in_copies: Vec<Vec<Mismatch>>,
}

impl History {
    pub fn record_status(&mut self, status: &Status, nodes: usize) {
        for node in 0..nodes {
            let row = row(status, node);
            for (model, cause) in losses(status, node) {
                let causes = self.reported_losses.entry((node, model)).or_default();
                causes.insert(cause);
            }
            self.status_texts
                .insert(format!("{} {}", name(node), text(&row["doing"])));
        }
        self.status_texts.insert(text(&status.0["headline"]));
        let waits = status.waits();
        self.status_texts.extend(
            waits.map(|wait| format!("{} {}", text(&wait["subject"]), text(&wait["detail"]))),
        );
    }

    pub fn incidents_on(&self, node: usize) -> impl Iterator<Item = &Incident> {
        self.incidents.iter().filter(move |it| it.node == node)
    }

    pub fn first_crash(&self, node: usize) -> Option<Duration> {
        let crash = self.incidents_on(node).find(|it| it.is_crash)?;
        Some(crash.uptime.end)
    }
}

impl Stay {
    pub fn new(status: &Status, node: usize, is_paused: bool) -> Self {
        let refused = &row(status, node)["remarks"]["data"]["rollback_loses"];
        Self {
            headline: text(&status.0["headline"]),
            refused_models: items(refused).map(text).collect(),
            is_paused,
        }
    }
}

/// Returns the node's entry in the `nodes` of a status or a plan, or null.
pub fn entry(document: &Value, node: usize) -> &Value {
    let mut entries = items(&document["nodes"]);
    entries
        .find(|it| it["node"] == name(node))
        .unwrap_or(&Value::Null)
}

/// Returns the model and the cause of each loss that the status reports for the node.
pub fn losses(status: &Status, node: usize) -> impl Iterator<Item = (String, String)> {
    let row = row(status, node);
    let data = &row["remarks"]["data"];
    let losses = items(&row["losses"]).chain(items(&data["pending_losses"]));
    let missing = items(&data["missing"]).map(|model| (text(model), MISSING.to_owned()));
    losses
        .map(|loss| (text(&loss["model"]), text(&loss["cause"])))
        .chain(missing)
}

fn row(status: &Status, node: usize) -> &Value {
    entry(&status.0, node)
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
