//! Everything that the clients and the operator observed in a round. Times count from its start.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::dataset::Dataset;
use super::ledger::Mismatch;
use super::script::FaultKind;
use super::transport::{NoResponse, Route};
use crate::rounds::harness::cli::CommandRun;

#[derive(Debug, Default)]
pub struct History {
    pub audits: Vec<Audit>,
    pub commands: Vec<CommandRun>,
    pub exchanges: Vec<Exchange>,
    /// When each node was out of rotation. A period that has not ended lasts until `Duration::MAX`.
    pub outages: Vec<(usize, Range<Duration>)>,
    /// When a node's database process was seen to start or exit.
    pub restarts: Vec<(usize, Duration)>,
    /// The start and end of each `status` call that reported OK.
    pub ok_statuses: Vec<(Duration, Duration)>,
    /// When `status` first reported that a node lost data in a model.
    pub reported_losses: BTreeMap<(usize, &'static str), Duration>,
    /// The faults that took effect.
    pub faults: Vec<InjectedFault>,
    /// Where and when the release crashed after it had served clients.
    pub crash: Option<(usize, Duration)>,
    pub refusals: Vec<Refusal>,
    /// The reason, if a good release was ever quarantined.
    pub quarantine: Option<String>,
    /// What a further restart would lose, after a roll on a disk with little space.
    pub unsaved_after_roll: BTreeSet<Dataset>,
    /// The last status, if following the advice did not lead to a healthy cluster.
    pub dead_end: Option<String>,
    pub replicas: Vec<Replica>,
}

impl History {
    pub fn has_fault(&self, kinds: &[FaultKind]) -> bool {
        self.faults.iter().any(|fault| kinds.contains(&fault.kind))
    }

    pub fn has_fault_on(&self, node: usize, kinds: &[FaultKind]) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.node == node && kinds.contains(&fault.kind))
    }

    pub fn outages_of(&self, node: usize) -> impl Iterator<Item = &Range<Duration>> {
        let outages = self.outages.iter().filter(move |(other, _)| *other == node);
        outages.map(|(_, period)| period)
    }

    pub fn outage_at(&self, node: usize, at: Duration) -> Option<&Range<Duration>> {
        self.outages_of(node).find(|outage| outage.contains(&at))
    }

    /// Whether the release had crashed on the node, and no audit had found a new process ready yet.
    pub fn is_crashed(&self, node: usize, at: Duration) -> bool {
        self.crash.is_some_and(|(crashed, since)| {
            let shows_recovery = |audit: &Audit| {
                audit.node == node
                    && audit.is_ready
                    && audit.ended < at
                    && self.has_restarted(node, since..audit.started)
            };
            crashed == node && since <= at && !self.audits.iter().any(shows_recovery)
        })
    }

    pub fn has_restarted(&self, node: usize, period: Range<Duration>) -> bool {
        self.restarts
            .iter()
            .any(|(other, at)| *other == node && period.contains(at))
    }

    pub fn last_audit(&self, node: usize) -> Option<&Audit> {
        self.audits.iter().rfind(|audit| audit.node == node)
    }

    /// Whether the operator started another command while this one ran.
    pub fn is_interrupted(&self, run: &CommandRun) -> bool {
        self.commands
            .iter()
            .any(|other| other.started > run.started && other.started < run.ended)
    }
}

#[derive(Debug)]
pub struct InjectedFault {
    pub kind: FaultKind,
    /// A partition also affects the other nodes.
    pub node: usize,
    /// Empty for a killed helper or listener.
    pub period: Range<Duration>,
}

/// One request of an application, and the status of its response.
#[derive(Debug, PartialEq, Eq)]
pub struct Exchange {
    pub node: usize,
    pub route: Route,
    /// The method and the path.
    pub line: String,
    /// When the request's token was issued.
    pub logged_in: Duration,
    pub started: Duration,
    pub ended: Duration,
    pub result: Result<u16, NoResponse>,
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
    /// Has no entry for an intact dataset.
    pub mismatches: BTreeMap<Dataset, Vec<Mismatch>>,
}

/// The updater's claim that a plan would lose data in one model on one node.
#[derive(Debug, Clone)]
pub struct Refusal {
    /// The start of the command that was refused.
    pub command_started: Duration,
    pub node: usize,
    pub model: &'static str,
    pub is_rollback: bool,
    /// Whether a restart by hand lost records of the model.
    pub is_confirmed: bool,
}

/// The final comparison of one node's table with the writes that a peer acknowledged.
#[derive(Debug, Clone)]
pub struct Replica {
    pub node: usize,
    pub origin: usize,
    pub dataset: Dataset,
    pub mismatches: Vec<Mismatch>,
}
