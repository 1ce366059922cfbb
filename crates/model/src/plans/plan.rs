//! A plan and its state machine.
//!
//! A plan is one rolling operation: an update, a restart, a drain or a rollback. Each transition is
//! a method named for its event. The exception is `rollback`, whose event name is `turn` in `EDGES`
//! and in errors.
//!
//! There are two ways to roll back. An active plan changes its own status to `RollingBack`. A plan
//! that has ended is undone by a new plan of kind `Rollback`, which moves forward to the old
//! binaries.
//!
//! Fields ending in `_run_ms` use the replicated run clock, which nearly stops while the cluster
//! has no quorum. A hard fork is an update whose old and new versions must never run together.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::approval::Approval;
use super::balancer_waits::BalancerWait;
use super::cost::Cost;
use super::data_policy::DataPolicy;
use super::edit::Edit;
use super::gates::Gate;
use super::progress::{self, Progress};
use super::review::{Review, Risk};
use super::spec::{Binary, DrainExpiry, Kind, Release};
pub use super::status::{Direction, Status};
use super::strategy::Strategy;
use crate::base::failure::Class;
use crate::base::ids::{NodeName, PlanId, SnapshotId};
use crate::base::shared;

/// The state of the canary pause, in which an operator checks the first updated nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Canary {
    /// The pause has not been reached, or the plan has none.
    #[default]
    #[serde(rename = "Ahead")]
    NotReached,
    /// The plan is paused for the check. A node that becomes unhealthy meanwhile is still rolled
    /// back automatically.
    #[serde(rename = "Waits")]
    AwaitingOperator,
    /// An operator resumed the plan.
    Passed,
}

/// The nodes that a rollback covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    All,
    Nodes(BTreeSet<NodeName>),
}

/// Why and when an active plan began to roll back, and which nodes that covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollbackCause {
    pub scope: Scope,
    pub class: Class,
    pub since_run_ms: u64,
}

impl RollbackCause {
    pub const fn all_nodes(class: Class, since_run_ms: u64) -> Self {
        Self {
            scope: Scope::All,
            class,
            since_run_ms,
        }
    }
}

/// A plan as stored in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub id: PlanId,
    pub kind: Kind,
    /// `None` if each node has its own target, as in a restart or a rollback plan.
    pub release: Option<Release>,
    /// For a plan of kind `Rollback`, the plan that it undoes.
    #[serde(rename = "takes_back")]
    pub rolls_back: Option<PlanId>,
    /// The requested nodes. `None` means every node that is registered when the plan is executed.
    #[serde(rename = "asked_nodes")]
    pub requested_nodes: Option<BTreeSet<NodeName>>,
    pub strategy: Strategy,
    /// Increases with every change by an operator. The leader's commands carry the revision that
    /// they are based on.
    pub revision: u64,
    pub creator: String,
    pub created_wall_ms: u64,
    /// The log index of the entry that created the plan. No earlier journal record refers to the
    /// plan.
    #[serde(default)]
    pub created_index: u64,
    pub executed_wall_ms: Option<u64>,
    pub ended_wall_ms: Option<u64>,
    pub status: Status,
    /// Set by a cancel request. Nodes in progress are reverted or finished, and then the plan
    /// becomes `Cancelled`.
    pub cancelling: bool,
    /// Set when the plan begins to roll back, and retained after it ends.
    #[serde(rename = "turn")]
    pub rollback: Option<RollbackCause>,
    /// Whether an operator requested the rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "back_by_hand")]
    pub is_manual_rollback: bool,
    /// Set when quorum was lost, to give an operator time to intervene. When the run clock reaches
    /// it, every node is rolled back.
    #[serde(rename = "notice_until_run_ms")]
    pub rollback_notice_until_run_ms: Option<u64>,
    /// When the plan last made progress, for `progress_deadline`.
    pub progressed_run_ms: u64,
    pub nodes: shared::Map<NodeName, Progress>,
    /// One sentence that explains the current status.
    pub detail: Option<String>,
    #[serde(default)]
    pub canary: Canary,
    /// For a drain plan, when the nodes return to rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "until")]
    pub drain_expiry: Option<DrainExpiry>,
    /// The safety checks that an operator has overridden for this plan.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overridden: BTreeSet<Gate>,
    /// The plan's effect on availability so far.
    #[serde(default)]
    pub cost: Cost,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<Approval>,
    /// The most recent edits, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edits: Vec<Edit>,
    /// Whether a node was permitted to restart on an irreversible release, which rules out a
    /// rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "past_no_return")]
    pub past_point_of_no_return: bool,
    /// The identity epoch in which the plan was created, if it must not start in a later one. That
    /// epoch advances when the members, administrators or trusted repository change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch_fence: Option<u64>,
    /// The state snapshot taken before the first node is updated, if the strategy requires one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotId>,
    /// The data checks to run and the losses to accept. `None` if the plan has no data checks, as in
    /// a drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataPolicy>,
    /// The data policy that the operator gave when rolling this plan back while it was active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_data: Option<DataPolicy>,
    /// The waits that the operator set to their default value. No host skips them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_waits: BTreeSet<BalancerWait>,
    /// The plan is paused for a loss or for failing statements, which only keeps it from the next node
    /// (R23).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused_for_alarm: bool,
    /// The risks that the hosts have reported.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reviews: BTreeMap<Risk, Review>,
}

/// The error for an event that is not allowed in the plan's current status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidPlanTransition {
    pub status: String,
    pub event: String,
}

/// Every transition as (from, event, to). The state diagram and the transition coverage check are
/// derived from this table.
#[cfg(any(test, feature = "testing"))]
pub const EDGES: &[(&str, &str, &str)] = &[
    ("Pending", "execute", "InProgress"),
    ("Pending", "cancelled", "Cancelled"),
    ("InProgress", "pause", "Paused"),
    ("InProgress", "turn", "RollingBack"),
    ("InProgress", "complete", "Completed"),
    ("InProgress", "fail", "Failed"),
    ("InProgress", "cancelled", "Cancelled"),
    ("Paused", "resume", "InProgress"),
    ("Paused", "resume", "RollingBack"),
    ("Paused", "turn", "RollingBack"),
    ("Paused", "fail", "Failed"),
    ("Paused", "cancelled", "Cancelled"),
    ("RollingBack", "pause", "Paused"),
    ("RollingBack", "rolled_back", "RolledBack"),
    ("RollingBack", "fail", "Failed"),
];

impl Plan {
    /// Returns the database backup that this plan restores on `node`, if any.
    pub fn backup_to_restore(&self, node: &NodeName) -> Option<String> {
        self.nodes
            .get(node)?
            .backup
            .clone()
            .filter(|_| self.is_rollback_plan())
    }

    /// Starts a pending plan.
    pub fn execute(&mut self) -> Result<(), InvalidPlanTransition> {
        self.transition(
            "execute",
            |status| matches!(status, Status::Pending),
            Status::InProgress,
        )
    }

    /// Pauses the plan. `quorum_lost` records that a loss of quorum preceded the pause.
    pub fn pause(&mut self, quorum_lost: bool) -> Result<(), InvalidPlanTransition> {
        let direction = match self.status {
            Status::InProgress => Direction::Forward,
            Status::RollingBack => Direction::Back,
            _ => return Err(self.invalid_transition("pause")),
        };
        self.status = Status::Paused {
            direction,
            quorum_lost,
        };
        self.rollback_notice_until_run_ms = None;
        Ok(())
    }

    /// Resumes a paused plan in `direction`. This also ends a canary pause, and accepts the risks
    /// that the plan is paused for.
    pub fn resume(&mut self, direction: Direction) -> Result<(), InvalidPlanTransition> {
        let to = match direction {
            Direction::Forward => Status::InProgress,
            Direction::Back => Status::RollingBack,
        };
        if self.canary == Canary::AwaitingOperator {
            self.canary = Canary::Passed;
        }
        for risk in self.paused_for().into_iter().flat_map(Risk::covers) {
            self.reviews.insert(*risk, Review::Settled);
        }
        self.transition(
            "resume",
            |status| matches!(status, Status::Paused { .. }),
            to,
        )
    }

    /// Returns the risks that resuming the plan would accept.
    pub fn paused_for(&self) -> Vec<Risk> {
        let is_paused = matches!(self.status, Status::Paused { .. }) && self.rollback.is_none();
        let open = self.reviews.iter();
        let open = open.filter(|(_, review)| is_paused && **review == Review::Open);
        open.map(|(risk, _)| *risk).collect()
    }

    /// Starts rolling back. If a rollback has already begun, its scope is widened and never
    /// narrowed.
    pub fn rollback(&mut self, mut cause: RollbackCause) -> Result<(), InvalidPlanTransition> {
        if !self.status.is_active() {
            return Err(self.invalid_transition("turn"));
        }
        if let Some(earlier) = self.rollback.take() {
            match (&earlier.scope, &mut cause.scope) {
                // An existing rollback of all nodes already covers the new one.
                (Scope::All, _) => cause = earlier,
                // Both rollbacks name nodes, so cover the union.
                (Scope::Nodes(covered), Scope::Nodes(nodes)) => nodes.extend(covered.clone()),
                (Scope::Nodes(_), Scope::All) => {}
            }
        }
        self.rollback = Some(cause);
        self.rollback_notice_until_run_ms = None;
        self.cancelling = false;
        self.is_paused_for_alarm = false;
        self.status = Status::RollingBack;
        Ok(())
    }

    pub fn complete(&mut self) -> Result<(), InvalidPlanTransition> {
        self.transition(
            "complete",
            |status| matches!(status, Status::InProgress),
            Status::Completed,
        )
    }

    pub fn fail(&mut self, detail: String) -> Result<(), InvalidPlanTransition> {
        self.transition("fail", Status::is_active, Status::Failed)?;
        self.detail = Some(detail);
        Ok(())
    }

    /// Marks the rollback as complete.
    pub fn rolled_back(&mut self) -> Result<(), InvalidPlanTransition> {
        self.transition(
            "rolled_back",
            |status| matches!(status, Status::RollingBack),
            Status::RolledBack,
        )
    }

    /// Marks the plan as cancelled. A plan that is rolling back cannot be cancelled.
    pub fn cancelled(&mut self) -> Result<(), InvalidPlanTransition> {
        let is_allowed =
            |status: &Status| *status == Status::Pending || status.is_rolling_forward();
        self.transition("cancelled", is_allowed, Status::Cancelled)
    }

    /// Returns the binary that this plan installs on `node`.
    pub fn target_of(&self, node: &NodeName) -> Option<Binary> {
        let node_target = self
            .nodes
            .get(node)
            .and_then(|progress| progress.target.clone());
        node_target.or_else(|| self.release.as_ref().map(Release::binary))
    }

    pub fn is_update(&self) -> bool {
        self.kind == Kind::Update
    }

    /// Returns whether this plan was created to undo another plan.
    pub fn is_rollback_plan(&self) -> bool {
        self.kind == Kind::Rollback
    }

    /// Returns whether plans of this kind can be rolled back.
    pub fn can_roll_back(&self) -> bool {
        matches!(self.kind, Kind::Update | Kind::Restart)
    }

    /// Returns whether this is a plan of kind `Rollback` that may currently disrupt more nodes.
    pub fn is_running_rollback_plan(&self) -> bool {
        self.is_rollback_plan() && self.is_advancing()
    }

    /// Returns whether the plan may disrupt more nodes to move them to its target.
    pub fn is_advancing(&self) -> bool {
        self.status == Status::InProgress
            && !self.cancelling
            && self.rollback_notice_until_run_ms.is_none()
    }

    /// Returns whether the plan accepts a change that was made outside it, and has yet to apply that
    /// to the node. A paused plan does so once it resumes.
    pub fn will_apply_drift(&self, node: &NodeName) -> bool {
        use progress::Status::{Pending, Staged, Staging, Updating};
        let status = self.nodes.get(node).map(|it| &it.status);
        self.strategy.allow_drift
            && matches!(self.kind, Kind::Update | Kind::Restart)
            && matches!(self.status, Status::InProgress | Status::Paused { .. })
            && !self.cancelling
            && matches!(status, Some(Pending | Staging | Staged | Updating { .. }))
    }

    /// Returns whether `on_node_failure` applies now. In any other pause, it applies once the plan
    /// resumes.
    pub fn acts_on_failures(&self) -> bool {
        !matches!(self.status, Status::Paused { .. })
            || self.canary == Canary::AwaitingOperator
            || self.is_paused_for_alarm
    }

    /// Returns whether the plan's own rollback, running or paused, covers `node`.
    pub fn rolls_back(&self, node: &NodeName) -> bool {
        self.status.is_rolling_back()
            && self
                .rollback
                .as_ref()
                .is_some_and(|rollback_cause| match &rollback_cause.scope {
                    Scope::All => true,
                    Scope::Nodes(nodes) => nodes.contains(node),
                })
    }

    /// Returns whether a node may be skipped.
    ///
    /// In a hard fork, a skipped node would stay on a version that must never run alongside the new
    /// one. A rollback may always skip nodes, so that one node cannot block it.
    pub fn may_skip_nodes(&self) -> bool {
        let is_rolling_back = match self.status {
            Status::RollingBack => true,
            Status::Paused { direction, .. } => direction == Direction::Back,
            _ => false,
        };
        !self.strategy.hard_fork || self.is_rollback_plan() || is_rolling_back
    }

    pub fn is_irreversible(&self) -> bool {
        self.release
            .as_ref()
            .is_some_and(Release::prevents_rollback)
    }

    pub fn backs_up_data(&self) -> bool {
        self.release.as_ref().is_some_and(|new| new.back_up_data)
    }

    /// Returns the nodes in `scope` on which a rollback would lose client writes, because it
    /// restores the data directory from before the update.
    pub fn nodes_losing_writes(&self, scope: &Scope) -> Vec<&NodeName> {
        let restores_data = self.backs_up_data();
        let is_in_scope = |name: &NodeName| match scope {
            Scope::All => true,
            Scope::Nodes(nodes) => nodes.contains(name),
        };
        let nodes = self.nodes.iter();
        let nodes =
            nodes.filter(|(name, node)| restores_data && node.has_served && is_in_scope(name));
        nodes.map(|(name, _)| name).collect()
    }

    /// Returns whether this is a hard fork in which a node other than `node` has not yet been
    /// verified on the new release.
    pub fn has_other_unverified_nodes(&self, node: &NodeName) -> bool {
        let is_verified = |status: &progress::Status| match status {
            progress::Status::Updating { step } => *step >= Some(progress::Step::Rejoining),
            status => *status == progress::Status::Updated,
        };
        let mut others = self.nodes.iter().filter(|(name, _)| *name != node);
        self.strategy.hard_fork && others.any(|(_, other)| !is_verified(&other.status))
    }

    /// Returns whether no node is still waiting to fetch and verify its binary.
    pub fn all_staged(&self) -> bool {
        self.nodes.values().all(|node| {
            !matches!(
                node.status,
                progress::Status::Pending | progress::Status::Staging
            )
        })
    }

    fn transition(
        &mut self,
        event: &str,
        is_allowed: impl Fn(&Status) -> bool,
        to: Status,
    ) -> Result<(), InvalidPlanTransition> {
        if !is_allowed(&self.status) {
            return Err(self.invalid_transition(event));
        }
        self.status = to;
        self.is_paused_for_alarm = false;
        if self.status.is_final() {
            self.cancelling = false;
            self.rollback_notice_until_run_ms = None;
        }
        Ok(())
    }

    fn invalid_transition(&self, event: &str) -> InvalidPlanTransition {
        InvalidPlanTransition {
            status: self.status.name().to_owned(),
            event: event.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(status: Status) -> Plan {
        Plan {
            id: PlanId(1),
            kind: Kind::Rollback,
            release: None,
            rolls_back: None,
            requested_nodes: None,
            strategy: Strategy::default(),
            revision: 1,
            creator: String::new(),
            created_wall_ms: 0,
            created_index: 0,
            executed_wall_ms: None,
            ended_wall_ms: None,
            status,
            cancelling: false,
            rollback: None,
            is_manual_rollback: false,
            rollback_notice_until_run_ms: None,
            progressed_run_ms: 0,
            nodes: shared::Map::default(),
            detail: None,
            canary: Canary::default(),
            drain_expiry: None,
            overridden: BTreeSet::new(),
            cost: Cost::default(),
            approvals: Vec::new(),
            edits: Vec::new(),
            epoch_fence: None,
            past_point_of_no_return: false,
            snapshot: None,
            data: Default::default(),
            rollback_data: Default::default(),
            kept_waits: Default::default(),
            is_paused_for_alarm: false,
            reviews: BTreeMap::new(),
        }
    }

    /// Applies every event to every status and compares the result with `EDGES`.
    #[test]
    fn transition_table_matches_methods() {
        let paused = |direction| Status::Paused {
            direction,
            quorum_lost: false,
        };
        let statuses = [
            Status::Pending,
            Status::InProgress,
            paused(Direction::Forward),
            paused(Direction::Back),
            Status::RollingBack,
            Status::Completed,
            Status::Failed,
            Status::RolledBack,
            Status::Cancelled,
        ];
        type Event = (
            &'static str,
            fn(&mut Plan) -> Result<(), InvalidPlanTransition>,
        );
        let events: [Event; 9] = [
            ("execute", Plan::execute),
            ("pause", |plan| plan.pause(false)),
            ("resume", |plan| plan.resume(Direction::Forward)),
            ("resume", |plan| plan.resume(Direction::Back)),
            ("turn", |plan| {
                plan.rollback(RollbackCause {
                    scope: Scope::All,
                    class: Class::QuorumLost,
                    since_run_ms: 0,
                })
            }),
            ("complete", Plan::complete),
            ("fail", |plan| plan.fail(String::new())),
            ("rolled_back", Plan::rolled_back),
            ("cancelled", Plan::cancelled),
        ];
        let mut actual_edges = BTreeSet::new();
        for from in &statuses {
            for (event, apply_event) in events {
                let mut plan = plan(from.clone());
                if apply_event(&mut plan).is_ok() && plan.status != *from {
                    actual_edges.insert((from.name(), event, plan.status.name()));
                }
            }
        }
        assert_eq!(actual_edges, EDGES.iter().copied().collect::<BTreeSet<_>>());
    }

    #[test]
    fn final_status_rejects_transitions() {
        for status in [
            Status::Completed,
            Status::Failed,
            Status::RolledBack,
            Status::Cancelled,
        ] {
            let mut plan = plan(status.clone());
            assert!(plan.pause(false).is_err() && plan.fail(String::new()).is_err());
            assert!(
                plan.rollback(RollbackCause {
                    scope: Scope::All,
                    class: Class::QuorumLost,
                    since_run_ms: 0
                })
                .is_err()
            );
            assert_eq!(plan.status, status);
        }
    }
}
