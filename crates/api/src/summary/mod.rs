//! The cluster summary shown by `status` and the web page: an overall verdict, each node's
//! activity, the current waits, and what a rollback of the newest update would do.
//!
//! A wait is a condition that the cluster is waiting for or reporting. A node receives a permit
//! from the leader just before it is taken out of rotation, so a node that is not `permitted` is
//! unchanged. A soak is the time for which an updated node must stay healthy. Durations within a
//! plan come from `run_ms`, the replicated clock that advances only while the cluster has a quorum.
//!
//! Some wire names differ from these terms: `GoingBack`, `back` and `taken_back_by` refer to a
//! rollback, `beside` lists the other active plans, and `daemon_silent` is an unreachable daemon.

mod node_state;
mod plan_progress;
mod updates;
mod verdict;

use aegis_updates_cluster::advice::quorum::no_quorum;
use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use self::updates::update_to_report;
use self::verdict::{headline, verdict};
use crate::member::{OtherVersion, StateRead};
use crate::nodes::{Hosts, Node};
use crate::plan::PlanStatus;
use crate::split;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Summary {
    pub cluster: String,
    pub verdict: Verdict,
    /// One-line explanation of the verdict.
    pub headline: String,
    /// Progress of the active plan, or of the first one if several are active.
    pub progress: Option<ProgressSummary>,
    /// The other active plans.
    pub beside: Vec<PlanId>,
    pub nodes: Vec<NodeState>,
    /// Conditions that block a plan or need an operator, most urgent first.
    pub waits: Vec<Wait>,
    pub newest_update: Option<NewestUpdate>,
    /// A later update that failed before it restarted any node.
    pub not_begun: Option<UnstartedUpdate>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Ok,
    Updating,
    Restarting,
    /// A node is drained for host maintenance.
    Maintenance,
    GoingBack,
    /// A condition needs an operator.
    Attention,
    /// A daemon has not reported yet, a node is returning to service, or the membership is changing.
    Starting,
    NoQuorum,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProgressSummary {
    pub plan: PlanId,
    pub done: usize,
    pub total: usize,
    /// Estimated time remaining, based on the finished nodes or, at first, on the preview.
    pub left_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeState {
    pub node: NodeName,
    pub version: Option<String>,
    /// The node's current activity, as display text.
    pub doing: String,
    /// Whether the node is healthy and in service, and in no step of a plan.
    pub is_serving: bool,
    /// Whether the present leader has yet to receive the host's first report, and that is not overdue.
    pub awaits_report: bool,
    /// Whether the database is unhealthy or not serving, without a plan's step that explains it.
    pub is_failing: bool,
    /// Whether the node is in service, as last reported. Null if its daemon is unreachable.
    pub in_balancer: Option<bool>,
    /// Whether an operator has marked the node's host down.
    pub marked_down: bool,
    /// Set while the node's daemon responds with another cluster version, during an upgrade.
    pub other_version: Option<OtherVersion>,
    pub for_ms: Option<u64>,
    /// Time until the activity ends, in milliseconds. Null if it has no fixed duration.
    pub left_ms: Option<u64>,
}

/// The most recent update that took a node out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewestUpdate {
    pub plan: PlanId,
    pub status: PlanStatus,
    pub from: String,
    pub to: String,
    pub by: String,
    pub detail: Option<String>,
    /// Milliseconds since the update, or its rollback, ended. Null while it is in progress.
    pub ended_ms_ago: Option<u64>,
    /// The nodes that `rollback` would roll back now.
    pub back: Vec<NodeName>,
    /// Whether the update changed the data irreversibly, so that `rollback` is refused.
    pub past_no_return: bool,
    /// Estimated duration of a rollback, in milliseconds.
    pub back_takes_ms: u64,
    /// Why the release that a rollback would restore was revoked. Null if it was not.
    pub back_to_revoked: Option<String>,
    /// The nodes in `back` whose data would be restored too. Newer writes are set aside.
    pub gives_up_writes_on: Vec<NodeName>,
    /// The plan that rolled back the update, or is rolling it back.
    pub taken_back_by: Option<PlanId>,
    /// The nodes in `back` that `taken_back_by` does not include, such as those outside a scope.
    pub outside_rollback: Vec<NodeName>,
    /// Whether the release is quarantined. It cannot be rolled until it is unquarantined.
    pub in_quarantine: bool,
    /// The SHA-256 to unquarantine, if another build of this version is quarantined. Otherwise null.
    #[schema(value_type = Option<String>)]
    pub quarantine_sha256: Option<Digest>,
    /// Whether the update ended as `RolledBack` at its first node, which may never have restarted.
    pub stopped_early: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnstartedUpdate {
    pub plan: PlanId,
    pub to: String,
    pub why: String,
    pub ended_ms_ago: u64,
}

/// The inputs to a summary that are not part of the replicated state.
pub struct SummaryInputs {
    pub cluster: String,
    pub hosts: Hosts,
    pub waits: Vec<Wait>,
    pub has_leader: bool,
    /// Why a request to another voter failed, if one did.
    pub peer_error: Option<String>,
    pub wall_ms: u64,
}

impl Summary {
    pub fn new(state_read: &StateRead, mut inputs: SummaryInputs) -> Self {
        let state = &*state_read.state;
        // A member that the leader has not added yet knows no voters, so it cannot miss a quorum.
        inputs.has_leader |= state.nodes.is_empty() && inputs.peer_error.is_none();
        if !inputs.has_leader {
            inputs.waits = Vec::from_iter(quorum_wait(state, &inputs));
        }
        split::explain(&inputs.hosts, &mut inputs.waits);
        let nodes: Vec<NodeState> = state
            .nodes
            .values()
            .map(|node| {
                NodeState::from_node(
                    &Node::from_state(node, &inputs.hosts, state),
                    &inputs.hosts,
                    state,
                )
            })
            .collect();
        let verdict = verdict(state, &inputs);
        let headline = headline(verdict, state, &inputs, &nodes);
        Self {
            verdict,
            headline,
            progress: state
                .active_plan()
                .map(|plan| ProgressSummary::from_plan(plan, state, &inputs.hosts)),
            beside: state.active_plan_ids().into_iter().skip(1).collect(),
            nodes,
            newest_update: update_to_report(state)
                .map(|plan| NewestUpdate::from_plan(plan, state, &inputs.hosts, inputs.wall_ms)),
            not_begun: UnstartedUpdate::from_state(state, inputs.wall_ms),
            cluster: inputs.cluster,
            waits: inputs.waits,
            stale_ms: state_read.stale_ms,
        }
    }

    /// Returns the plan that is rolling back the newest update, or has fully rolled it back. If
    /// there is one, no further rollback needs to be requested.
    pub fn rollback_plan(&self) -> Option<PlanId> {
        let update = self.newest_update.as_ref()?;
        let active = self.progress.map(|progress| progress.plan);
        let rollback = update.taken_back_by;
        rollback.filter(|rollback| update.back.is_empty() || active == Some(*rollback))
    }
}

/// Describes the missing quorum. Returns `None` if an unfinished upgrade is its only cause.
fn quorum_wait(state: &State, inputs: &SummaryInputs) -> Option<Wait> {
    let unreachable = verdict::voters(state, inputs).filter(|(_, responds)| !responds);
    let unreachable: Vec<&str> = unreachable.map(|(name, _)| name).collect();
    // In a split cluster, the error may be that of a host of another version.
    let is_split = inputs.hosts.values().any(|it| it.other_version.is_some());
    let why = inputs.peer_error.as_deref().filter(|_| !is_split);
    let mut wait = no_quorum(state, &unreachable, why);
    if !split::explains_missing_quorum(state, &inputs.hosts) {
        return Some(wait);
    }
    wait.help
        .retain(|help| !help.command.starts_with("aegis-updates cluster recover"));
    (!unreachable.is_empty()).then_some(wait)
}
