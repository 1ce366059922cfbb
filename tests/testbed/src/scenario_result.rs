//! The result of one scenario, which is one plan run under client load: what was observed and what
//! was expected. `rules::scenario` compares the two.

use std::collections::{BTreeMap, BTreeSet};

use super::read_back::ReadBack;
use super::{balancer, load};
use crate::node_updates::StepFact;
use crate::observations::Observations;
use crate::rules::scenario::Verdict;

/// Everything that the journal, the clients, the load balancer and the process observer recorded
/// during one scenario.
#[derive(Debug, Clone)]
pub struct ScenarioResult {
    pub name: String,
    pub title: String,
    pub from_ms: u64,
    pub to_ms: u64,
    /// The plan's final status.
    pub status: String,
    /// The journal events in which a node entered a step or status.
    pub facts: Vec<StepFact>,
    /// The node whose daemon was the leader when the plan started.
    pub initial_leader: Option<String>,
    /// The number of client connections that the load generator used.
    pub connections: u32,
    pub load: load::Log,
    pub read_back: ReadBack,
    pub balancer: Vec<balancer::Event>,
    pub observations: Observations,
    pub expected: Expected,
    /// The checks that only this scenario has.
    pub extra_checks: Vec<Verdict>,
}

/// The conditions that a scenario must meet to pass.
#[derive(Debug, Clone)]
pub struct Expected {
    pub status: String,
    pub databases: BTreeMap<String, ExpectedDatabase>,
    /// SHA-256 digests of the binaries that may run at any time during the scenario.
    pub digests_allowed: BTreeSet<String>,
    /// The nodes that the plan must update or roll back.
    pub updated_nodes: BTreeSet<String>,
    pub order: UpdateOrder,
    /// How many databases may be unhealthy at the same time.
    pub max_unavailable: usize,
    pub failures: FailurePolicy,
    pub requests_min: usize,
    /// The minimum number of writes that must be acknowledged and read back.
    pub writes_min: usize,
    pub rate_min_per_s: f64,
    pub connections_min: u32,
}

/// The expected final state of one database, and how many times it must be started during the
/// scenario.
#[derive(Debug, Clone)]
pub struct ExpectedDatabase {
    pub digest: String,
    pub version: String,
    pub starts: usize,
}

/// Whether a scenario tolerates failed requests and lost writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePolicy {
    /// Any failure fails the scenario.
    Forbidden,
    /// Failures are reported but tolerated. This is for control runs, which disable a protection to
    /// show what it prevents.
    Tolerated,
}

/// The required order of node updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateOrder {
    /// The initial leader's node is updated last, and no node is updated while it is the leader.
    LeaderLast,
    /// No node is updated while it is the leader. This is for scenarios that force a leader change.
    NoneWhileLeading,
}
