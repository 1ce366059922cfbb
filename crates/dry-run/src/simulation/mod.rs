//! Runs a plan in simulated time. Raft is modeled in `cluster`, and hosts and databases in `host`.

mod cluster;
mod host;

use std::collections::{BTreeMap, VecDeque};

use aegis_updates_cluster::state_machine::approvals;
use aegis_updates_cluster::state_machine::commands::{Command, ExecutePlan};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_node::host_machine::Input;
use host::Host;

use crate::fault::Fault;

/// Larger clusters take too long to simulate.
pub const NODES_MAX: usize = 50;
/// The simulated time that passes in each step.
const STEP_MS: u64 = 250;
/// The limit on simulated time. A plan's timeouts expire before it.
const DURATION_MAX_MS: u64 = 4 * 3_600_000;
/// How long a lost leader stays unreachable.
const LEADER_OUTAGE_MS: u64 = 20_000;

/// The result of a dry run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub fault: Fault,
    pub status: Status,
    pub detail: Option<String>,
    /// The number of nodes that run each version at the end. Lost hosts are not counted.
    pub nodes_by_version: BTreeMap<String, usize>,
    /// The largest number of nodes that were out of rotation at once.
    pub max_out_of_rotation: u32,
    pub duration_ms: u64,
}

/// The state of one dry run.
struct Simulation {
    fault: Fault,
    state: State,
    now_ms: u64,
    /// When the newest entry was appended.
    appended_ms: u64,
    /// When the newest `Tick` entry was appended.
    ticked_ms: u64,
    leader: MemberId,
    plan: PlanId,
    /// The digest of the plan's release, or `None` if the plan installs nothing.
    target: Option<Digest>,
    /// The version of each known binary.
    versions: BTreeMap<Digest, String>,
    hosts: BTreeMap<NodeName, Host>,
    /// Messages from hosts that the leader has not handled yet.
    messages: VecDeque<(NodeName, HostMessage)>,
    /// A one-time fault has already been injected.
    fault_injected: bool,
    /// The node on which a step fails.
    faulty_node: Option<NodeName>,
    /// Nothing commits until this time.
    no_quorum_until_ms: Option<u64>,
}

/// Simulates `spec` with one fault, until the plan ends or pauses. `healthy` gives each database's
/// current health.
pub fn simulate(
    state: &State,
    healthy: &BTreeMap<NodeName, bool>,
    spec: &Spec,
    fault: Fault,
) -> Result<Outcome, Refusal> {
    let mut simulation = Simulation::new(state, healthy, fault)?;
    let mut spec = spec.clone();
    // Do not pause after canary nodes, or wait for a maintenance window or for database backups
    // (`snapshot`).
    (spec.strategy.canary, spec.strategy.window) = (0, None);
    spec.strategy.snapshot = false;
    simulation.target = spec.release.as_ref().map(|release| release.sha256);
    if let Some(release) = &spec.release {
        let version = release.version.to_string();
        simulation.versions.insert(release.sha256, version);
    }
    // Create and start the plan, then run it.
    let created = simulation.submit(Command::CreatePlan(spec))?;
    let Reply::Plan { id: plan, .. } = created else {
        return Err(internal_error("creating a plan returned no plan ID"));
    };
    simulation.plan = plan;
    let revision = None;
    simulation.submit(Command::ExecutePlan(ExecutePlan {
        plan,
        revision,
        preview_digest: None,
    }))?;
    let started_ms = simulation.now_ms;
    while !simulation.is_over()? && simulation.now_ms - started_ms < DURATION_MAX_MS {
        simulation.step();
    }
    let plan = simulation.state.plan(plan)?;
    Ok(Outcome {
        fault,
        status: plan.status.clone(),
        detail: plan.detail.clone(),
        nodes_by_version: simulation.count_versions(),
        max_out_of_rotation: plan.cost.max_out_of_rotation,
        duration_ms: simulation.now_ms - started_ms,
    })
}

fn internal_error(detail: &str) -> Refusal {
    Refusal::Internal {
        detail: detail.to_owned(),
    }
}

impl Simulation {
    /// Copies the cluster state without its holds and approval requirements, and creates a model
    /// host for each node.
    fn new(
        state: &State,
        healthy: &BTreeMap<NodeName, bool>,
        fault: Fault,
    ) -> Result<Self, Refusal> {
        let mut state = state.clone();
        let leader = state.head.term.leader.filter(|_| state.head.term.opened);
        let leader = leader.ok_or(Refusal::TermNotOpen)?;
        approvals::waive(&mut state);
        state.head.holds.clear();
        let mut versions = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        let names: Vec<NodeName> = state.nodes.keys().cloned().collect();
        for name in names {
            let node = state.node_mut(&name)?;
            let running_digest = node.database.digest.or(node.database.installed);
            // If the host has reported no binary, any digest that is unique to the node will do.
            let running_digest =
                running_digest.unwrap_or_else(|| Digest::of(name.as_str().as_bytes()));
            if let Some(version) = &node.database.version {
                versions.insert(running_digest, version.clone());
            }
            let is_unhealthy = healthy.get(&name) == Some(&false);
            hosts.insert(
                name.clone(),
                Host::new(name, node.member, running_digest, is_unhealthy),
            );
        }
        let mut simulation = Self {
            fault,
            state,
            // Start well after zero, so that the model databases have finished warming up.
            now_ms: 1_000_000,
            appended_ms: 1_000_000,
            ticked_ms: 1_000_000,
            leader,
            plan: PlanId(0),
            target: None,
            versions,
            hosts,
            messages: VecDeque::new(),
            fault_injected: false,
            faulty_node: None,
            no_quorum_until_ms: None,
        };
        let names: Vec<NodeName> = simulation.hosts.keys().cloned().collect();
        for name in names {
            simulation.send(&name, Input::Restarted);
        }
        Ok(simulation)
    }

    /// Whether the plan has ended or is waiting for an operator.
    fn is_over(&self) -> Result<bool, Refusal> {
        let status = &self.state.plan(self.plan)?.status;
        Ok(status.is_final() || matches!(status, Status::Paused { .. }))
    }

    /// Advances time by one step and runs every host and then the leader.
    fn step(&mut self) {
        self.now_ms += STEP_MS;
        self.restore_quorum_if_due();
        let names: Vec<NodeName> = self.hosts.keys().cloned().collect();
        for name in &names {
            self.step_host(name);
        }
        if self.no_quorum_until_ms.is_none() {
            self.step_leader();
        }
    }

    fn count_versions(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        let digests = self.hosts.values().filter_map(|host| host.model.running);
        for digest in digests {
            let version = self.versions.get(&digest);
            let version = version.cloned().unwrap_or_else(|| digest.short());
            // With a short soak, the plan ends before the database becomes unhealthy, so label the
            // version.
            let version = if self.fault == Fault::DiesLater && Some(digest) == self.target {
                format!("{version} (unhealthy)")
            } else {
                version
            };
            *counts.entry(version).or_default() += 1;
        }
        counts
    }

    fn plan(&self) -> Option<&Plan> {
        self.state.plans.get(&self.plan)
    }
}

#[cfg(test)]
mod tests;

/// A message from a host to the leader.
pub(crate) enum HostMessage {
    Report(Observation),
    Permit(Permit),
}
