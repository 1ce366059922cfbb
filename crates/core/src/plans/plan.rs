//! One rollout and its status machine. An edge is a method named for its event.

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

/// Whether a person has looked at its first nodes, where that is asked for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Canary {
    #[default]
    Ahead,
    /// Paused until then; a node that falls ill meanwhile still goes back by itself.
    Waits,
    Passed,
}

/// Which nodes a rollback rolls back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    All,
    Nodes(BTreeSet<NodeName>),
}

/// Why a plan turned, and since when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    pub scope: Scope,
    pub class: Class,
    pub since_run_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub id: PlanId,
    pub kind: Kind,
    /// `None` where every node has its own target: it restarts, or returns to what it ran before.
    pub release: Option<Release>,
    /// The plan that this one rolls back.
    pub takes_back: Option<PlanId>,
    /// As asked; `None` = all nodes registered when it is executed.
    pub asked_nodes: Option<BTreeSet<NodeName>>,
    pub strategy: Strategy,
    /// Grows with every change an operator makes; proposals carry the one they rest on.
    pub revision: u64,
    pub creator: String,
    pub created_wall_ms: u64,
    /// The entry that made it: the journal has nothing about it before.
    #[serde(default)]
    pub created_index: u64,
    pub executed_wall_ms: Option<u64>,
    pub ended_wall_ms: Option<u64>,
    pub status: Status,
    /// Set by cancel: the nodes in hand are put back or finished, then the plan is Cancelled.
    pub cancelling: bool,
    /// Set when it turned; kept when it ended.
    pub turn: Option<Turn>,
    /// A person had it turn.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub back_by_hand: bool,
    /// Set when quorum was lost: when `run` reaches it, everything is rolled back.
    pub notice_until_run_ms: Option<u64>,
    pub progressed_run_ms: u64,
    pub nodes: shared::Map<NodeName, Progress>,
    /// One sentence: why it stands where it stands.
    pub detail: Option<String>,
    #[serde(default)]
    pub canary: Canary,
    /// Of a drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Until>,
    /// They do not hold it up: somebody said so.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overridden: BTreeSet<Gate>,
    /// What it has cost the cluster until now.
    #[serde(default)]
    pub cost: Cost,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<Approval>,
    /// The newest, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edits: Vec<Edit>,
    /// A node was permitted to start a release from which there is no way back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub past_no_return: bool,
    /// In which it was made, where it must not begin in a later one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch_fence: Option<u64>,
    /// The one that is taken before its first node, where its strategy asks for that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotId>,
    /// `None` if the plan started before cluster version 2, and so runs without data checks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataPolicy>,
    /// What the operator allowed when rolling this plan back while it was live.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback_data: Option<DataPolicy>,
}

/// The edge does not exist from this status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongStatus {
    pub status: String,
    pub event: String,
}

/// Every edge of the status machine: from, event, to. The diagram and the coverage come from here.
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
    /// The backup to which this plan takes the node's data back.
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

    /// Starts to take nodes back. A wider scope replaces a narrower one.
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

    /// The binary this plan puts on a node.
    pub fn target_of(&self, node: &NodeName) -> Option<Binary> {
        let own = self
            .nodes
            .get(node)
            .and_then(|progress| progress.target.clone());
        own.or_else(|| self.release.as_ref().map(Release::binary))
    }

    /// It brings a release.
    pub fn is_update(&self) -> bool {
        self.kind == Kind::Update
    }

    /// It leads back to what a release replaced.
    pub fn leads_back(&self) -> bool {
        self.kind == Kind::Rollback
    }

    /// What it does to its nodes can be taken back.
    pub fn can_turn(&self) -> bool {
        matches!(self.kind, Kind::Update | Kind::Restart)
    }

    /// It goes forward to where its nodes came from.
    pub fn is_rollback(&self) -> bool {
        self.leads_back() && self.goes_forward()
    }

    /// True while the plan may disrupt further nodes with its release.
    pub fn goes_forward(&self) -> bool {
        self.status == Status::InProgress && !self.cancelling && self.notice_until_run_ms.is_none()
    }

    /// True when the rollback now running, or paused, is to take this node back.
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

    /// In a hard fork a node that is skipped would stay on what the others must never meet. Going back waits for nobody.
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

    /// The nodes on which a way back gives up what clients wrote: their data go back to before the update with the binary.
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

    /// In a hard fork: another node than this has not proven itself on the new release.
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

    /// The table is what the methods do: every status meets every event.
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
