//! A plan played against the cluster as it is, in made-up time and with one thing going wrong: how it would end. What
//! decides is what decides in earnest (`apply`, `decide`, `advance`); hosts, databases and time are models.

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

/// Larger clusters take too long to play.
pub const NODES_MAX: usize = 50;
const LAP_MS: u64 = 250;
/// Every deadline of a plan is over by then.
const LONGEST_MS: u64 = 4 * 3_600_000;
/// How long a member is away that others replace.
const AWAY_MS: u64 = 20_000;

/// The one thing that goes wrong, on the first node that comes to it.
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

/// How it ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Played {
    pub wrong: Wrong,
    pub status: Status,
    pub detail: Option<String>,
    /// So many nodes run this version then; those of lost hosts run nothing.
    pub runs: BTreeMap<String, usize>,
    pub away_most: u32,
    pub took_ms: u64,
}

struct Stage {
    wrong: Wrong,
    state: State,
    now_ms: u64,
    /// When the newest entry was appended, and the newest tick.
    appended_ms: u64,
    ticked_ms: u64,
    leader: MemberId,
    plan: PlanId,
    /// What the plan brings; `None`: nothing new.
    target: Option<Digest>,
    versions: BTreeMap<Digest, String>,
    hosts: BTreeMap<NodeName, Host>,
    letters: VecDeque<(NodeName, Letter)>,
    /// It has gone wrong already.
    went_wrong: bool,
    /// The node on which a step fails.
    struck: Option<NodeName>,
    /// Nothing is committed until then.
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

    /// As it stands behind "if".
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

/// `healthy`: as each database is now.
pub fn play(
    state: &State,
    healthy: &BTreeMap<NodeName, bool>,
    spec: &Spec,
    wrong: Wrong,
) -> Result<Played, Refusal> {
    let mut stage = Stage::new(state, healthy, wrong)?;
    let mut spec = spec.clone();
    // Nobody is there to say a word, and no hour or backup is waited for.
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

    /// Nothing more happens by itself.
    fn is_over(&self) -> Result<bool, Refusal> {
        let status = &self.state.plan(self.plan)?.status;
        Ok(status.is_final() || matches!(status, Status::Paused { .. }))
    }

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
            // With a short soak the plan is over before it shows.
            let version = match self.wrong == Wrong::DiesLater && Some(digest) == self.target {
                true => format!("{version} (unhealthy)"),
                false => version,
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
