//! The dry run behind `plan preview --simulate`, which predicts how a plan would end if one fault
//! occurred.
//!
//! A run copies the current cluster state and executes the plan in simulated time. It uses the
//! production state machines: `apply` for the log, `decide` for the leader and `advance` for each
//! host. Raft is modeled in `cluster`, and hosts and databases in `host`. Nothing in the real
//! cluster changes.
//!
//! This is unrelated to the data rehearsal in `agent::protection`, which runs a real binary on a
//! copy of the data.

mod group;
mod host;

use std::collections::{BTreeMap, VecDeque};

use group::Letter;
use host::Host;

use crate::base::digest::Digest;
use crate::base::ids::{MemberId, NodeName, PlanId};
use crate::host_machine::Input;
use crate::plans::plan::{Plan, Status};
use crate::plans::spec::Spec;
use crate::state_machine::approvals;
use crate::state_machine::commands::{Command, ExecutePlan};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

/// Larger clusters take too long to simulate.
pub const NODES_MAX: usize = 50;
const LAP_MS: u64 = 250;
/// The limit on simulated time. A plan's timeouts expire before it.
const LONGEST_MS: u64 = 4 * 3_600_000;
/// How long a lost leader stays unreachable.
const AWAY_MS: u64 = 20_000;

/// The fault to inject. A fault in a step affects the first node that reaches that step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wrong {
    Nothing,
    NotFetched,
    NotBackedUp,
    NotDrained,
    NotFlushed,
    NotSwapped,
    NeverStops,
    NeverStarts,
    NeverHealthy,
    NeverRejoins,
    DiesLater,
    LastNeverHealthy,
    HostLost,
    LeaderLost,
    QuorumLost,
}

/// The result of a dry run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Played {
    pub wrong: Wrong,
    pub status: Status,
    pub detail: Option<String>,
    /// The number of nodes that run each version at the end. Lost hosts are not counted.
    pub runs: BTreeMap<String, usize>,
    /// The largest number of nodes that were out of rotation at once.
    pub away_most: u32,
    pub took_ms: u64,
}

/// The state of one dry run.
struct Stage {
    wrong: Wrong,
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
    versions: BTreeMap<Digest, String>,
    hosts: BTreeMap<NodeName, Host>,
    /// Messages from hosts that the leader has not handled yet.
    letters: VecDeque<(NodeName, Letter)>,
    /// A one-time fault has already been injected.
    went_wrong: bool,
    /// The node on which a step fails.
    struck: Option<NodeName>,
    /// Nothing commits until this time.
    no_quorum_until_ms: Option<u64>,
}

impl Wrong {
    pub const ALL: [Self; 15] = [
        Self::Nothing,
        Self::NotFetched,
        Self::NotBackedUp,
        Self::NotDrained,
        Self::NotFlushed,
        Self::NotSwapped,
        Self::NeverStops,
        Self::NeverStarts,
        Self::NeverHealthy,
        Self::NeverRejoins,
        Self::DiesLater,
        Self::LastNeverHealthy,
        Self::HostLost,
        Self::LeaderLost,
        Self::QuorumLost,
    ];

    /// Describes the fault as a clause that follows "if".
    pub const fn told(self) -> &'static str {
        match self {
            Self::Nothing => "nothing fails",
            Self::NotFetched => "a host cannot fetch the release",
            Self::NotBackedUp => "no disk space for the old binary",
            Self::NotDrained => "the first node cannot be drained",
            Self::NotFlushed => "the first node cannot flush its data",
            Self::NotSwapped => "the binary cannot be replaced",
            Self::NeverStops => "the old process does not stop",
            Self::NeverStarts => "the new process does not start",
            Self::NeverHealthy => "the first node is never healthy",
            Self::NeverRejoins => "the first node never rejoins its peers",
            Self::DiesLater => "the first node becomes unhealthy later",
            Self::LastNeverHealthy => "only the last node is never healthy",
            Self::HostLost => "a host is lost during its restart",
            Self::LeaderLost => "the leader is lost",
            Self::QuorumLost => "quorum is lost for 1 min",
        }
    }
}

/// Simulates `spec` with one fault, until the plan ends or pauses. `healthy` gives each database's
/// current health.
pub fn play(
    state: &State,
    healthy: &BTreeMap<NodeName, bool>,
    spec: &Spec,
    wrong: Wrong,
) -> Result<Played, Refusal> {
    let mut stage = Stage::new(state, healthy, wrong)?;
    let mut spec = spec.clone();
    // Do not wait for an operator, a maintenance window or a backup.
    (spec.strategy.canary, spec.strategy.window) = (0, None);
    spec.strategy.snapshot = false;
    stage.target = spec.release.as_ref().map(|release| release.sha256);
    if let Some(release) = &spec.release {
        let version = release.version.to_string();
        stage.versions.insert(release.sha256, version);
    }
    let created = stage.submit(Command::CreatePlan(spec))?;
    let Reply::Plan { id: plan, .. } = created else {
        return Err(internal("creating a plan returned no plan ID"));
    };
    stage.plan = plan;
    let revision = None;
    stage.submit(Command::ExecutePlan(ExecutePlan {
        plan,
        revision,
        basis: None,
    }))?;
    let began_ms = stage.now_ms;
    while !stage.is_over()? && stage.now_ms - began_ms < LONGEST_MS {
        stage.lap();
    }
    let plan = stage.state.plan(plan)?;
    Ok(Played {
        wrong,
        status: plan.status.clone(),
        detail: plan.detail.clone(),
        runs: stage.runs(),
        away_most: plan.cost.away_most,
        took_ms: stage.now_ms - began_ms,
    })
}

fn internal(detail: &str) -> Refusal {
    Refusal::Internal {
        detail: detail.to_owned(),
    }
}

impl Stage {
    /// Copies the cluster state without its holds and approval requirements, and creates a model
    /// host for each node.
    fn new(
        state: &State,
        healthy: &BTreeMap<NodeName, bool>,
        wrong: Wrong,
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
            let runs = node.database.digest.or(node.database.installed);
            let runs = runs.unwrap_or_else(|| Digest::of(name.as_str().as_bytes()));
            if let Some(version) = &node.database.version {
                versions.insert(runs, version.clone());
            }
            let is_ill = healthy.get(&name) == Some(&false);
            hosts.insert(name.clone(), Host::new(name, node.member, runs, is_ill));
        }
        let mut stage = Self {
            wrong,
            state,
            now_ms: 1_000_000,
            appended_ms: 1_000_000,
            ticked_ms: 1_000_000,
            leader,
            plan: PlanId(0),
            target: None,
            versions,
            hosts,
            letters: VecDeque::new(),
            went_wrong: false,
            struck: None,
            no_quorum_until_ms: None,
        };
        let names: Vec<NodeName> = stage.hosts.keys().cloned().collect();
        for name in names {
            stage.tell(&name, Input::Restarted);
        }
        Ok(stage)
    }

    /// Whether the plan has ended or is waiting for an operator.
    fn is_over(&self) -> Result<bool, Refusal> {
        let status = &self.state.plan(self.plan)?.status;
        Ok(status.is_final() || matches!(status, Status::Paused { .. }))
    }

    /// Advances time by one step and runs every host and then the leader.
    fn lap(&mut self) {
        self.now_ms += LAP_MS;
        self.look_at_quorum();
        let names: Vec<NodeName> = self.hosts.keys().cloned().collect();
        for name in &names {
            self.lap_host(name);
        }
        if self.no_quorum_until_ms.is_none() {
            self.lead();
        }
    }

    fn runs(&self) -> BTreeMap<String, usize> {
        let mut runs = BTreeMap::new();
        let digests = self.hosts.values().filter_map(|host| host.runs);
        for digest in digests {
            let version = self.versions.get(&digest);
            let version = version.cloned().unwrap_or_else(|| digest.short());
            // With a short soak, the plan ends before the database becomes unhealthy, so label the
            // version.
            let version = if self.wrong == Wrong::DiesLater && Some(digest) == self.target {
                format!("{version} (unhealthy)")
            } else {
                version
            };
            *runs.entry(version).or_default() += 1;
        }
        runs
    }

    fn plan(&self) -> Option<&Plan> {
        self.state.plans.get(&self.plan)
    }
}

#[cfg(test)]
mod tests;
