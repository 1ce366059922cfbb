//! A plan and its state machine.
//!
//! A plan is one rolling operation: an update, a restart, a drain or a rollback. Each transition is
//! a method named for its event. Fields ending in `_run_ms` use the cluster's replicated run clock.
//!
//! There are two ways to roll back. An active plan changes its own status to `RollingBack`. A plan
//! that has ended is undone by a new plan of kind `Rollback`, which moves forward to the old
//! binaries.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::approval::Approval;
use super::cost::Cost;
use super::data_policy::DataPolicy;
use super::edit::Edit;
use super::gates::Gate;
use super::progress::{self, Progress};
use super::spec::{Binary, Kind, Release, Until};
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
    Ahead,
    /// The plan is paused for the check. A node that becomes unhealthy meanwhile is still rolled
    /// back automatically.
    Waits,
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
pub struct Turn {
    pub scope: Scope,
    pub class: Class,
    pub since_run_ms: u64,
}

/// A plan as stored in the cluster state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub id: PlanId,
    pub kind: Kind,
    /// `None` if each node has its own target, as in a restart or a rollback plan.
    pub release: Option<Release>,
    /// For a plan of kind `Rollback`, the plan that it undoes.
    pub takes_back: Option<PlanId>,
    /// The requested nodes. `None` means every node that is registered when the plan is executed.
    pub asked_nodes: Option<BTreeSet<NodeName>>,
    pub strategy: Strategy,
    /// Increases with every change by an operator. Proposals carry the revision that they are based
    /// on.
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
    pub turn: Option<Turn>,
    /// Whether an operator requested the rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_by_hand: bool,
    /// Set when quorum was lost. When run time reaches it, every node is rolled back.
    pub notice_until_run_ms: Option<u64>,
    /// When the plan last made progress, for `progress_deadline`.
    pub progressed_run_ms: u64,
    pub nodes: shared::Map<NodeName, Progress>,
    /// One sentence that explains the current status.
    pub detail: Option<String>,
    #[serde(default)]
    pub canary: Canary,
    /// For a drain plan, when the nodes return to rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Until>,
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
    /// Whether a node has had a restart permit for an irreversible release, which rules out a
    /// rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub past_no_return: bool,
    /// The identity epoch in which the plan was created, if it must not start in a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch_fence: Option<u64>,
    /// The state snapshot taken before the first node is updated, if the strategy requires one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotId>,
    /// `None` if the plan started before cluster version 2, and so runs without data checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataPolicy>,
    /// The data policy that the operator gave when rolling this plan back while it was active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_data: Option<DataPolicy>,
}

/// The error for an event that is not allowed in the plan's current status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongStatus {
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
    pub fn restores(&self, node: &NodeName) -> Option<String> {
        self.nodes
            .get(node)?
            .backup
            .clone()
            .filter(|_| self.leads_back())
    }

    pub fn execute(&mut self) -> Result<(), WrongStatus> {
        self.edge(
            "execute",
            |status| matches!(status, Status::Pending),
            Status::InProgress,
        )
    }

    pub fn pause(&mut self, quorum_lost: bool) -> Result<(), WrongStatus> {
        let of = match self.status {
            Status::InProgress => Direction::Forward,
            Status::RollingBack => Direction::Back,
            _ => return Err(self.wrong("pause")),
        };
        self.status = Status::Paused { of, quorum_lost };
        self.notice_until_run_ms = None;
        Ok(())
    }

    pub fn resume(&mut self, direction: Direction) -> Result<(), WrongStatus> {
        let to = match direction {
            Direction::Forward => Status::InProgress,
            Direction::Back => Status::RollingBack,
        };
        if self.canary == Canary::Waits {
            self.canary = Canary::Passed;
        }
        self.edge(
            "resume",
            |status| matches!(status, Status::Paused { .. }),
            to,
        )
    }

    /// Starts rolling back. If a rollback has already begun, its scope is widened and never
    /// narrowed.
    pub fn turn(&mut self, turn: Turn) -> Result<(), WrongStatus> {
        if !self.status.is_live() {
            return Err(self.wrong("turn"));
        }
        self.turn = Some(match (self.turn.take(), turn) {
            (
                Some(Turn {
                    scope: Scope::Nodes(mut had),
                    ..
                }),
                Turn {
                    scope: Scope::Nodes(more),
                    class,
                    since_run_ms,
                },
            ) => {
                had.extend(more);
                Turn {
                    scope: Scope::Nodes(had),
                    class,
                    since_run_ms,
                }
            }
            (
                Some(
                    old @ Turn {
                        scope: Scope::All, ..
                    },
                ),
                _,
            ) => old,
            (_, new) => new,
        });
        self.notice_until_run_ms = None;
        self.cancelling = false;
        self.status = Status::RollingBack;
        Ok(())
    }

    pub fn complete(&mut self) -> Result<(), WrongStatus> {
        self.edge(
            "complete",
            |status| matches!(status, Status::InProgress),
            Status::Completed,
        )
    }

    pub fn fail(&mut self, detail: String) -> Result<(), WrongStatus> {
        self.edge("fail", Status::is_live, Status::Failed)?;
        self.detail = Some(detail);
        Ok(())
    }

    pub fn rolled_back(&mut self) -> Result<(), WrongStatus> {
        self.edge(
            "rolled_back",
            |status| matches!(status, Status::RollingBack),
            Status::RolledBack,
        )
    }

    pub fn cancelled(&mut self) -> Result<(), WrongStatus> {
        let may = |status: &Status| {
            matches!(
                status,
                Status::Pending
                    | Status::InProgress
                    | Status::Paused {
                        of: Direction::Forward,
                        ..
                    }
            )
        };
        self.edge("cancelled", may, Status::Cancelled)
    }

    /// Returns the binary that this plan installs on `node`.
    pub fn target_of(&self, node: &NodeName) -> Option<Binary> {
        let own = self
            .nodes
            .get(node)
            .and_then(|progress| progress.target.clone());
        own.or_else(|| self.release.as_ref().map(Release::binary))
    }

    pub fn is_update(&self) -> bool {
        self.kind == Kind::Update
    }

    /// Returns whether this plan was created to undo another plan.
    pub fn leads_back(&self) -> bool {
        self.kind == Kind::Rollback
    }

    /// Returns whether plans of this kind can be rolled back.
    pub fn can_turn(&self) -> bool {
        matches!(self.kind, Kind::Update | Kind::Restart)
    }

    /// Returns whether this is a plan of kind `Rollback` that may currently disrupt more nodes.
    pub fn is_rollback(&self) -> bool {
        self.leads_back() && self.goes_forward()
    }

    /// Returns whether the plan may disrupt more nodes to move them to its target.
    pub fn goes_forward(&self) -> bool {
        self.status == Status::InProgress && !self.cancelling && self.notice_until_run_ms.is_none()
    }

    /// Returns whether the plan's own rollback, running or paused, covers `node`.
    pub fn takes_back(&self, node: &NodeName) -> bool {
        let turned = matches!(
            self.status,
            Status::RollingBack
                | Status::Paused {
                    of: Direction::Back,
                    ..
                }
        );
        turned
            && self.turn.as_ref().is_some_and(|turn| match &turn.scope {
                Scope::All => true,
                Scope::Nodes(nodes) => nodes.contains(node),
            })
    }

    /// Returns whether a node may be skipped.
    ///
    /// In a hard fork, a skipped node would stay on a version that must never run alongside the new
    /// one. A rollback may always skip nodes, so that one node cannot block it.
    pub fn may_leave_behind(&self) -> bool {
        let goes_back = match self.status {
            Status::RollingBack => true,
            Status::Paused { of, .. } => of == Direction::Back,
            _ => false,
        };
        !self.strategy.hard_fork || self.leads_back() || goes_back
    }

    pub fn is_irreversible(&self) -> bool {
        self.release.as_ref().is_some_and(Release::has_no_way_back)
    }

    pub fn backs_up_data(&self) -> bool {
        self.release.as_ref().is_some_and(|new| new.back_up_data)
    }

    /// Returns the nodes in `scope` on which a rollback would lose client writes, because it
    /// restores the data directory from before the update.
    pub fn written_since(&self, scope: &Scope) -> Vec<&NodeName> {
        let changed = self.backs_up_data();
        let is_meant = |name: &NodeName| match scope {
            Scope::All => true,
            Scope::Nodes(nodes) => nodes.contains(name),
        };
        let nodes = self.nodes.iter();
        let nodes = nodes.filter(|(name, node)| changed && node.has_served && is_meant(name));
        nodes.map(|(name, _)| name).collect()
    }

    /// Returns whether this is a hard fork in which a node other than `node` has not yet been
    /// verified on the new release.
    pub fn has_others_behind(&self, node: &NodeName) -> bool {
        let is_there = |status: &progress::Status| match status {
            progress::Status::Updating { step } => *step >= Some(progress::Step::Rejoining),
            status => *status == progress::Status::Updated,
        };
        let mut others = self.nodes.iter().filter(|(name, _)| *name != node);
        self.strategy.hard_fork && others.any(|(_, other)| !is_there(&other.status))
    }

    pub fn all_staged(&self) -> bool {
        self.nodes.values().all(|node| {
            !matches!(
                node.status,
                progress::Status::Pending | progress::Status::Staging
            )
        })
    }

    fn edge(
        &mut self,
        event: &str,
        may: impl Fn(&Status) -> bool,
        to: Status,
    ) -> Result<(), WrongStatus> {
        if !may(&self.status) {
            return Err(self.wrong(event));
        }
        self.status = to;
        if self.status.is_final() {
            self.cancelling = false;
            self.notice_until_run_ms = None;
        }
        Ok(())
    }

    fn wrong(&self, event: &str) -> WrongStatus {
        WrongStatus {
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
            takes_back: None,
            asked_nodes: None,
            strategy: Strategy::default(),
            revision: 1,
            creator: String::new(),
            created_wall_ms: 0,
            created_index: 0,
            executed_wall_ms: None,
            ended_wall_ms: None,
            status,
            cancelling: false,
            turn: None,
            back_by_hand: false,
            notice_until_run_ms: None,
            progressed_run_ms: 0,
            nodes: shared::Map::default(),
            detail: None,
            canary: Canary::default(),
            until: None,
            overridden: BTreeSet::new(),
            cost: Cost::default(),
            approvals: Vec::new(),
            edits: Vec::new(),
            epoch_fence: None,
            past_no_return: false,
            snapshot: None,
            data: Default::default(),
            rollback_data: Default::default(),
        }
    }

    /// Applies every event to every status and compares the result with `EDGES`.
    #[test]
    fn the_table_is_what_the_methods_do() {
        let paused = |of| Status::Paused {
            of,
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
        type Event = (&'static str, fn(&mut Plan) -> Result<(), WrongStatus>);
        let events: [Event; 9] = [
            ("execute", Plan::execute),
            ("pause", |plan| plan.pause(false)),
            ("resume", |plan| plan.resume(Direction::Forward)),
            ("resume", |plan| plan.resume(Direction::Back)),
            ("turn", |plan| {
                plan.turn(Turn {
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
        let mut found = BTreeSet::new();
        for from in &statuses {
            for (event, act) in events {
                let mut plan = plan(from.clone());
                if act(&mut plan).is_ok() && plan.status != *from {
                    found.insert((from.name(), event, plan.status.name()));
                }
            }
        }
        assert_eq!(found, EDGES.iter().copied().collect::<BTreeSet<_>>());
    }

    #[test]
    fn what_is_final_never_changes() {
        for status in [
            Status::Completed,
            Status::Failed,
            Status::RolledBack,
            Status::Cancelled,
        ] {
            let mut plan = plan(status.clone());
            assert!(plan.pause(false).is_err() && plan.fail(String::new()).is_err());
            assert!(
                plan.turn(Turn {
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
